// Line charts over time as SVG: a large one with axes and a cursor, and a small one for tiles.

import { h, s, show, update } from './dom.js';
import { clock, short } from './format.js';

const [LEFT, TOP, BOTTOM] = [54, 8, 22];
/// Possible distances of the labels on the time axis, in seconds.
const TIME_STEPS = [15, 30, 60, 120, 300, 600, 900, 1200, 1800, 3600];

/// The alarms that show in every number of the cluster.
const OUTAGES = ['member_down', 'no_cluster_leader', 'shard_without_leader', 'node_not_ready', 'restart'];
/// The incidents that a legend names.
const LEGEND_MAX = 3;

/// Creates a chart. Each line has a `name`, a `colour`, and `value(sample)`, which returns undefined
/// for a gap. `set` takes samples, `bands` of alarms, and the period `from` and `to` in milliseconds.
/// It shades outages, and the alarms for which `concerns` is true.
/** @param {{title: string, lines: any[], concerns?: (incident) => boolean, format?: Function, base?: number}} chart */
export function plot({ title, lines, concerns, format = short, base = 10 }) {
  let [data, pointerX] = [null, null];
  const svg = s('svg', { role: 'img', 'aria-label': title });
  const tip = h('div', { class: 'tip', hidden: true });
  const legend = h('div', { class: 'legend bands optional' });
  const element = h('div', { class: 'plot' }, svg, tip, legend);

  function draw() {
    if (!data || svg.clientWidth <= LEFT) return;
    const scale = scaleOf(svg, data, lines, base);
    const distance = (sample) => Math.abs(scale.x(sample.at_ms) - pointerX);
    const nearest = pointerX !== null && data.samples.toSorted((a, b) => distance(a) - distance(b))[0];
    show(
      svg,
      data.incidents.map((incident) => band(incident, data, scale)),
      valueAxis(scale, format),
      timeAxis(data, scale),
      lines.toReversed().map((line) => curve(line, data.samples, scale)),
      nearest && cursor(nearest, lines, scale),
    );
    tip.hidden = !nearest;
    if (!nearest) return;
    const values = lines.map((line) => `${line.name} ${format(line.value(nearest))}`);
    show(
      tip,
      h('strong', {}, clock(nearest.at_ms)),
      [...values, ...nearest.alarms.map((alarm) => alarm.title)].map((text) => h('div', {}, text)),
    );
    const x = scale.x(nearest.at_ms);
    tip.style.left = `${Math.max(x > scale.width / 2 ? x - tip.offsetWidth - 10 : x + 10, 0)}px`;
  }

  for (const type of ['pointerdown', 'pointermove', 'pointerleave']) {
    element.addEventListener(type, (/** @type {any} */ event) => {
      pointerX = type === 'pointerleave' ? null : event.clientX - svg.getBoundingClientRect().left;
      draw();
    });
  }
  new ResizeObserver(draw).observe(element);
  return {
    element,
    set(next) {
      const incidents = next.bands.filter((one) => OUTAGES.includes(one.name) || concerns?.(one));
      data = { ...next, incidents };
      update(legend, bandLegend(incidents));
      draw();
    },
  };
}

/// Creates a small chart of one line without axes, for a tile.
export function spark(line) {
  const element = s('svg', {
    class: 'spark',
    viewBox: '0 0 1000 40',
    preserveAspectRatio: 'none',
    'aria-hidden': 'true',
  });
  function set({ samples }) {
    if (samples.length < 2) return;
    const [from, to, top] = [samples[0].at_ms, samples.at(-1).at_ms, highest(samples, [line])];
    const scale = {
      x: (time) => (1000 * (time - from)) / (to - from),
      y: (value) => 39 - (32 * value) / top,
    };
    show(element, curve(line, samples, scale));
  }
  return { element, set };
}

function highest(samples, lines) {
  return Math.max(1, ...lines.flatMap((line) => samples.map((sample) => line.value(sample) ?? 0)));
}

function scaleOf({ clientWidth: width, clientHeight: height }, { samples, from, to }, lines, base) {
  const most = highest(samples, lines);
  const step = roundStep(most / 4, base);
  const top = Math.ceil(most / step) * step;
  const x = (time) => LEFT + ((width - LEFT) * Math.max(time - from, 0)) / (to - from);
  const y = (value) => TOP + (height - BOTTOM - TOP) * (1 - value / top);
  return { width, height, step, top, x, y };
}

/// Rounds up to 1, 2 or 5 times a power of ten, or to a power of two for bytes.
function roundStep(rough, base) {
  if (base === 2) return 2 ** Math.max(Math.ceil(Math.log2(rough)), 0);
  const power = 10 ** Math.floor(Math.log10(rough));
  return Math.max(power * [1, 2, 5, 10].find((factor) => factor * power >= rough), 1);
}

function valueAxis({ width, step, top, y }, format) {
  const values = Array.from({ length: top / step + 1 }, (_, index) => index * step);
  return values.map((value) => [
    s('line', { class: 'grid', x1: LEFT, x2: width, y1: y(value), y2: y(value) }),
    s('text', { x: LEFT - 8, y: y(value) + 4, 'text-anchor': 'end' }, format(value)),
  ]);
}

function timeAxis({ from, to }, { width, height, x }) {
  const step = 1000 * (TIME_STEPS.find((seconds) => x(from + seconds * 1000) - LEFT >= 64) ?? 3600);
  const labels = [];
  for (let time = Math.ceil(from / step) * step; time <= to && x(time) < width - 12; time += step) {
    labels.push(
      s(
        'text',
        { x: x(time), y: height - 4, 'text-anchor': 'middle' },
        clock(time).slice(0, step < 60_000 ? 8 : 5),
      ),
    );
  }
  return labels;
}

function bandLegend(incidents) {
  const rank = ({ severity }) => Number(severity === 'notice');
  const noticesLast = incidents.toSorted((one, other) => rank(one) - rank(other));
  const severities = new Map(noticesLast.map(({ title, severity }) => [title, severity]));
  const entry = ([title, severity]) => h('span', {}, h('i', { class: severity }), title);
  const more = severities.size - LEGEND_MAX;
  return [[...severities].slice(0, LEGEND_MAX).map(entry), more > 0 && h('span', {}, `and ${more} more`)];
}

/// Shades the period of an incident.
function band({ severity, since_ms, until_ms }, { to }, { x, y }) {
  const width = Math.max(x(until_ms ?? to) - x(since_ms), 2);
  return s('rect', { class: `band ${severity}`, x: x(since_ms), y: TOP, width, height: y(0) - TOP });
}

function curve({ value, colour }, samples, { x, y }) {
  const segments = [[]];
  for (const sample of samples) {
    if (value(sample) === undefined) segments.push([]);
    else segments.at(-1).push([x(sample.at_ms).toFixed(1), y(value(sample)).toFixed(1)]);
  }
  return segments
    .filter((points) => points.length)
    .map((points) => {
      const path = `M${points[0]}L${points.join('L')}`;
      return [
        s('path', { d: `${path}V${y(0)}H${points[0][0]}Z`, fill: colour, opacity: 0.08 }),
        s('path', { class: 'curve', d: path, stroke: colour }),
      ];
    });
}

function cursor(sample, lines, { x, y }) {
  const at = x(sample.at_ms);
  const dot = ({ value, colour }) =>
    value(sample) !== undefined && s('circle', { cx: at, cy: y(value(sample)), r: 3.5, fill: colour });
  return [s('line', { class: 'cursor', x1: at, x2: at, y1: TOP, y2: y(0) }), lines.map(dot)];
}
