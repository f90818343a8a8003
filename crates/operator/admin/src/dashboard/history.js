// The last hour as recorded by the node. It is loaded once, and then extended by the new samples.

import { ask } from './api.js';

export const HOUR_MS = 3_600_000;
/// Minimum period of a chart.
const PERIOD_MS_MIN = 60_000;

let recorded = { now_ms: Date.now(), samples: [], incidents: [] };

export async function loadHistory() {
  const known = recorded.samples;
  const response = await ask('history', { query: { after_ms: known.at(-1)?.at_ms } });
  const isCurrent = ({ at_ms }) => at_ms >= response.now_ms - HOUR_MS && at_ms <= response.now_ms;
  recorded = { ...response, samples: [...known.filter(isCurrent), ...response.samples] };
}

/// Samples and incidents of the last `length` milliseconds, or since the history begins.
export function period(length) {
  const to = recorded.now_ms;
  const from = Math.min(Math.max(to - length, recorded.samples[0]?.at_ms ?? to), to - PERIOD_MS_MIN);
  const samples = recorded.samples.filter((sample) => sample.at_ms >= from);
  const incidents = [...recorded.incidents, ...samples.flatMap(restarts)]
    .filter((incident) => (incident.until_ms ?? to) >= from)
    .sort((a, b) => b.since_ms - a.since_ms);
  const bands = [...alarmPeriods(samples), ...samples.flatMap(restarts)];
  return { from, to, samples: withGaps(samples), incidents, bands };
}

/// The periods in which each alarm was raised. An incident may span several.
function alarmPeriods(samples) {
  // Titles name the subject, but also contain numbers that change.
  const keyOf = ({ name, title }) => `${name} ${title.replace(/(^| )\d+(?= |$)/g, '')}`;
  const periods = [];
  let open = [];
  for (const { at_ms, alarms } of samples) {
    for (const one of open) if (!alarms.map(keyOf).includes(keyOf(one))) one.until_ms = at_ms;
    open = open.filter((one) => one.until_ms === null);
    for (const alarm of alarms) {
      if (open.map(keyOf).includes(keyOf(alarm))) continue;
      open.push({ ...alarm, since_ms: at_ms, until_ms: null });
      periods.push(open.at(-1));
    }
  }
  return periods;
}

function restarts({ at_ms, nodes_restarted }) {
  return nodes_restarted.map((name) => ({
    name: 'restart',
    severity: 'notice',
    title: `${name} restarted`,
    since_ms: at_ms,
    until_ms: at_ms,
  }));
}

/// Inserts a sample without values where the node has recorded nothing.
function withGaps(samples) {
  return samples.flatMap((sample, index) => {
    const distance = index ? sample.at_ms - samples[index - 1].at_ms : 0;
    if (distance < 2500 * recorded.interval_s) return sample;
    return [{ at_ms: sample.at_ms - distance / 2, alarms: [{ title: 'Not recorded by this node' }] }, sample];
  });
}
