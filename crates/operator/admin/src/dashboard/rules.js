// Page of the access rules that are stored in the cluster. Each change replaces the whole list, and
// fails if somebody else has changed it in between.

import { ask, newestOnly } from './api.js';
import { dialog, lockoutWarning } from './dialog.js';
import { h, show, update } from './dom.js';
import { counted, span, whole } from './format.js';
import { live, mayWrite, onLive } from './live.js';
import { previewOf, previewPanel } from './preview.js';
import { changedLines, Seen } from './seen.js';
import { exportFile, importFile } from './transfer.js';
import { warningBanners } from './warnings.js';
import {
  banner,
  button,
  card,
  documentLink,
  empty,
  field,
  heading,
  hint,
  iconButton,
  input,
  mono,
  pill,
  prose,
  reporting,
  searchField,
  select,
  table,
} from './widgets.js';

/// Maximum number of lines in the table. The search finds the others.
const LINES_MAX = 500;

export function rules(page, query) {
  const [rows, footer] = [h('div'), h('div', { class: 'foot-note optional' })];
  const [actions, state] = [h('div', { class: 'row' }), h('div', { class: 'row end grow' })];
  const notices = h('div', { class: 'form optional' });
  const toolbar = h(
    'div',
    { class: 'toolbar', oninput: draw },
    searchField('Topic, user or group', query.filter),
    state,
  );
  let current = null;
  const newest = newestOnly();
  const load = async () => {
    const present = await newest(ask('rules'));
    if (!present || JSON.stringify(present) === JSON.stringify(current)) return;
    current = present;
    draw();
  };
  const change =
    (action, ...more) =>
    () =>
      action(current, ...more).finally(load);

  function draw() {
    if (!current) return;
    const { items, enabled, file, warnings } = current;
    show(notices, warningBanners(warnings));
    const search = toolbar.querySelector('input').value.trim().toLowerCase();
    const lines = items
      .map((text, index) => ({ text, index }))
      .filter(({ text }) => text.trim() && text.toLowerCase().includes(search));
    show(
      rows,
      lines.length
        ? ruleTable(lines.slice(0, LINES_MAX), items, change)
        : empty(
            search ? 'No rule matches' : 'No rules in the cluster',
            !search && 'Rules limit each client to its own topics.',
            'rules',
          ),
    );
    show(
      footer,
      h(
        'span',
        {},
        lines.length > LINES_MAX && `${LINES_MAX} of ${whole(lines.length)} lines shown. `,
        file && ['The rules in ', mono(file), ' are checked next. '],
        enabled || file
          ? 'Everything that no rule allows is denied.'
          : 'Clients may publish and subscribe to any topic.',
      ),
    );
    show(
      state,
      statePill(enabled, file),
      current.revision > 0 && button('History', change(goBack)),
      mayWrite() && [
        button('Edit as text', change(editAll)),
        enabled && button('Switch off', change(switchOff), 'danger'),
      ],
    );
    show(
      actions,
      mayWrite() && button('Import', change(importRules)),
      button('Export', () => exportFile('rules')),
      mayWrite() && button('Add rule', change(addRule), 'main-act'),
    );
  }

  page.append(
    heading(
      'Rules',
      ['The first matching rule decides whether a client may use a topic. ', syntaxLink()],
      actions,
    ),
    notices,
    h('section', { class: 'card' }, toolbar, rows, footer),
    testCard(),
  );
  return onLive(() =>
    load().catch((error) => {
      current = null;
      for (const part of [state, actions, footer]) show(part);
      show(rows, empty('Cannot load the rules', error.message, 'warn'));
    }),
  );
}

function statePill(enabled, file) {
  if (enabled) return pill('good', 'enforced');
  return file ? pill('good', 'enforced from a file') : pill('warn', 'off');
}

function syntaxLink() {
  return documentLink('Rule syntax', '/docs/access-rules#rule-syntax');
}

function ruleTable(lines, items, change) {
  const arrow = (direction, index, step) => {
    let other = index + step;
    while (items[other]?.trim() === '') other += step;
    const label = `Move line ${index + 1} ${direction}`;
    return iconButton(direction, label, change(swap, index, other), !items[other]);
  };
  const buttons = ({ index }) => [
    arrow('up', index, -1),
    arrow('down', index, 1),
    iconButton('edit', `Edit line ${index + 1}`, change(editRule, index)),
    iconButton('remove', `Delete line ${index + 1}`, change(deleteRule, index)),
  ];
  return table(
    [
      ['Line', ({ index }) => index + 1, 'faint narrow'],
      ['Rule', ({ text }) => highlighted(text), 'text wide'],
      mayWrite() && ['', buttons, 'side-cell actions'],
    ],
    lines,
  );
}

function highlighted(text) {
  const [, effect, action, filter, conditions] =
    text.match(/^\s*(allow|deny)\s+(\S+)\s+("[^"]*"|\S+)\s*(.*)/) ?? [];
  if (!effect) return h('span', { class: 'mono faint' }, text);
  return h(
    'div',
    { class: 'rule' },
    pill(effect === 'allow' ? 'good' : 'bad', effect),
    h('span', { class: 'soft' }, action),
    mono(filter),
    conditions && h('span', { class: 'mono soft' }, conditions),
  );
}

/// The parts that all changes of the rules share: a preview that comes before any loss of rights,
/// and the condition. `preview` gets the values of the form, and the lines that were seen last.
function guard(current, preview, advice = 'Confirm again to replace these changes, too.') {
  const lines = ({ enabled, items }) => (enabled ? items : ['(switched off)']);
  const seen = new Seen(current, { read: () => ask('rules'), lines, advice, hidden: 'The order has changed.' });
  const panel = previewPanel(async (values) => preview(values, seen.value.items));
  async function change(send) {
    const before = seen.value;
    try {
      await seen.check();
      await panel.check();
      return await seen.change((condition) => send(condition, seen.value.items));
    } finally {
      // A conflict comes with the preview for the new state, so that one more confirmation covers both.
      if (seen.value !== before) await panel.renew();
    }
  }
  return { content: panel.content, change };
}

/// A dialog that replaces the rules by the lines that `itemsOf` makes of its values and the present
/// lines. So another attempt after a conflict keeps the changes of others, unless it `replacesAll`.
/** @type {(current, itemsOf: (values, items: string[]) => string[],
  options: Parameters<typeof dialog>[0] & {replacesAll?: boolean}) => Promise<boolean>} */
function rulesDialog(current, itemsOf, { content, replacesAll, ...options }) {
  const advice = replacesAll ? undefined : 'Confirm again to make your change in these rules.';
  const guarded = guard(current, (values, items) => previewOf(itemsOf(values, items)), advice);
  return dialog({
    ...options,
    wide: true,
    content: [content, guarded.content],
    async submit(values) {
      await guarded.change((condition, items) =>
        ask('rules', { method: 'PUT', body: { items: itemsOf(values, items) }, condition }),
      );
      return 'Rules saved';
    },
  });
}

/// The place among `items` of the line that the page has shown at `index`.
function placeIn(items, current, index) {
  const line = current.items[index];
  const place = items[index] === line ? index : items.indexOf(line);
  if (place < 0) throw new Error(`Nothing was saved: the rules no longer have the line ${line}`);
  return place;
}

function firstRuleWarning({ enabled, file }) {
  const connected = counted(live.overview?.totals.connected ?? 0, 'client');
  const text =
    'Everything that no rule allows is then denied, and clients that lose a subscription are ' +
    `disconnected. Connected now: ${connected}.`;
  return !enabled && !file && lockoutWarning('The first rule switches access control on', text);
}

function addRule(current) {
  const choice = (name, ...words) =>
    select(
      name,
      words.map((word) => [word, word]),
    );
  const [effects, positions] = [choice('effect', 'allow', 'deny'), choice('position', 'last', 'first')];
  // A denial after the rule that allows its topic would have no effect.
  effects.addEventListener('change', () => {
    positions.value = effects.value === 'deny' ? 'first' : 'last';
  });
  const itemsOf = ({ effect, action, position, topic, conditions }, items) => {
    const filter = topic.trim().replace(/^[^"]*[\s,][^"]*$/, '"$&"');
    const line = `${effect} ${action} ${filter} ${conditions}`.trim();
    return position === 'first' ? [line, ...items] : [...items, line];
  };
  return rulesDialog(current, itemsOf, {
    title: 'Add a rule',
    content: [
      field('Effect', 'w2', effects),
      field('Action', 'w2', choice('action', 'all', 'publish', 'subscribe')),
      field('Position', 'w2', positions),
      field(
        'Topic filter',
        'w6',
        input('topic', { required: true, autofocus: true }),
        prose('Such as `fleet/+/position` or `devices/${user}/#`.'),
      ),
      field(
        'Conditions',
        'w6',
        input('conditions'),
        prose('Such as `user=anna` or `group=sensors`. Empty: all clients.'),
      ),
      firstRuleWarning(current),
    ],
    verb: 'Add rule',
  });
}

function editRule(current, index) {
  const warning = h('div', { class: 'w6 optional' });
  const oninput = ({ target }) =>
    update(warning, lastRuleWarning(current, current.items.with(index, target.value)));
  const editor = input('line', { class: 'mono', required: true, value: current.items[index], oninput });
  return rulesDialog(current, ({ line }, items) => items.with(placeIn(items, current, index), line), {
    title: `Edit line ${index + 1}`,
    content: [field('Rule', 'w6', editor, syntaxLink()), warning],
    verb: 'Save',
  });
}

/// Shows both lines before it swaps them, since the search may hide one.
function swap(current, one, other) {
  const swapped = (_, items) =>
    items
      .with(placeIn(items, current, one), current.items[other])
      .with(placeIn(items, current, other), current.items[one]);
  const items = swapped(null, current.items);
  const [upper, lower] = [Math.min(one, other), Math.max(one, other)];
  return rulesDialog(current, swapped, {
    title: `Swap lines ${upper + 1} and ${lower + 1}?`,
    text: 'The first matching rule decides. This new order applies to all clients at once:',
    content: h('pre', { class: 'w6' }, `${upper + 1}  ${items[upper]}\n${lower + 1}  ${items[lower]}`),
    verb: 'Swap',
  });
}

function allowsAnything(items) {
  return items.some((line) => /^\s*allow\s/i.test(line));
}

function lastRuleWarning(current, items) {
  const locksOut = !current.file && allowsAnything(current.items) && !allowsAnything(items);
  return (
    locksOut &&
    lockoutWarning(
      'No rule that allows anything is left',
      'Clients can then neither publish nor subscribe. To allow everything, switch the rules off. ' +
        `Connected now: ${counted(live.overview?.totals.connected ?? 0, 'client')}.`,
    )
  );
}

function deleteRule(current, index) {
  const items = current.items.toSpliced(index, 1);
  return rulesDialog(current, (_, present) => present.toSpliced(placeIn(present, current, index), 1), {
    title: `Delete line ${index + 1}?`,
    content: [h('pre', { class: 'w6' }, current.items[index]), lastRuleWarning(current, items)],
    verb: 'Delete',
    danger: true,
  });
}

function editAll(current) {
  const [numbers, warning] = [h('pre', { 'aria-hidden': 'true' }), h('div', { class: 'w6 optional' })];
  const lines = () => (editor.value.trim() ? editor.value.trimEnd().split('\n') : []);
  const onscroll = () => {
    numbers.scrollTop = editor.scrollTop;
  };
  const oninput = () => {
    show(
      numbers,
      editor.value
        .split('\n')
        .map((_, index) => index + 1)
        .join('\n'),
    );
    show(warning, lastRuleWarning(current, lines()));
  };
  const editor = h('textarea', {
    name: 'rules',
    wrap: 'off',
    spellcheck: 'false',
    autocapitalize: 'off',
    value: current.items.join('\n'),
    autofocus: true,
    oninput,
    onscroll,
  });
  oninput();
  return rulesDialog(current, lines, {
    title: 'Edit the rules',
    replacesAll: true,
    content: [
      field('One rule on each line', 'w6', h('div', { class: 'editor' }, numbers, editor), syntaxLink()),
      firstRuleWarning(current),
      warning,
    ],
    verb: 'Save',
  });
}

function switchOff(current) {
  const { file } = current;
  const guarded = guard(current, () => previewOf(null));
  return dialog({
    title: 'Switch the rules off?',
    text: [
      'This deletes all rules of the cluster. ',
      file
        ? `Only the rules in ${file} remain.`
        : 'Every client may then publish and subscribe to any topic.',
    ],
    content: guarded.content,
    verb: 'Delete all rules',
    wide: true,
    danger: true,
    submit: () =>
      guarded.change((condition) => ask('rules', { method: 'DELETE', condition })).then(() => 'Rules switched off'),
  });
}

/// The lines that a version adds and removes. A version with the same lines shows their order.
function difference(current, version) {
  if (!version.enabled) return 'The rules were switched off.';
  const changed = changedLines(current.items, version.items);
  const lines = changed.length ? changed : version.items;
  const rest = lines.length > LINES_MAX ? [`and ${whole(lines.length - LINES_MAX)} more`] : [];
  return [...lines.slice(0, LINES_MAX), ...rest].join('\n') || 'The list was empty.';
}

async function goBack(current) {
  const { items } = await ask('rules/history');
  if (!items.length) throw new Error('No earlier version of the rules is kept.');
  const label = ({ revision, replaced_ago_s, enabled, items }) =>
    `Revision ${revision}: ${enabled ? counted(items.length, 'line') : 'off'}, ` +
    `replaced ${span(replaced_ago_s)} ago`;
  const versions = select(
    'version',
    items.map((version, index) => [index, label(version)]),
  );
  const chosen = () => items[versions.value];
  const [changes, warning] = [h('pre', { class: 'w6 affected' }), h('div', { class: 'w6 optional' })];
  const describe = () => {
    show(changes, difference(current, chosen()));
    show(warning, chosen().enabled && (firstRuleWarning(current) || lastRuleWarning(current, chosen().items)));
  };
  versions.addEventListener('change', describe);
  describe();
  const guarded = guard(current, () => previewOf(chosen().enabled ? chosen().items : null));
  return dialog({
    title: mayWrite() ? 'Go back to earlier rules' : 'Earlier rules',
    text: mayWrite() && 'The present rules are kept as an earlier version, too.',
    content: [field('Version', 'w6', versions), changes, mayWrite() && [warning, guarded.content]],
    verb: mayWrite() && 'Go back',
    wide: true,
    async submit() {
      const to = chosen().revision;
      await guarded.change((condition) => ask('rules/rollback', { method: 'POST', body: { to }, condition }));
      return `Restored the rules of revision ${to}`;
    },
  });
}

function importRules(current) {
  const warning = h('div', { class: 'w6 optional' });
  // Only the node parses the file. Any word `allow` in it counts as a rule, also in UTF-16.
  const onfile = async (file) => {
    const words = (await file.text()).replaceAll('\0', '').match(/\ballow\s/gi) ?? [];
    show(warning, lastRuleWarning(current, words));
  };
  return importFile('rules', {
    text: 'Replaces all rules of the cluster by those of the file.',
    example: 'rule\nallow all devices/${user}/#',
    warning: [firstRuleWarning(current), warning],
    onfile,
    guard: (send) => guard(current, (values) => send('import/rules/preview', values)),
  });
}

function verdict({ allowed, exact, reason }) {
  const [kind, word] = allowed ? ['good', 'allowed'] : ['bad', 'denied'];
  return [
    exact ? pill(kind, word) : pill('warn', `probably ${word}`),
    h('span', {}, prose(reason)),
    !exact &&
      hint(
        'Judged by the name only: certificate, token and address are unknown. ' +
          'For an exact result, test the id of a client that is connected to this node.',
      ),
  ];
}

/// A form that asks the node whether a user or client may publish to a topic.
function testCard() {
  const kind = select('kind', [
    ['user', 'User'],
    ['client', 'Client id'],
  ]);
  const [name, topic] = [input('publisher', { required: true }), input('topic', { required: true })];
  const result = h('div', { class: 'row w6 optional', role: 'status' });
  const newest = newestOnly();
  const onsubmit = reporting(async () => {
    show(result);
    const answer = await newest(ask('explain', { query: { topic: topic.value, [kind.value]: name.value } }));
    if (answer) show(result, answer.problem ? banner('bad', answer.problem) : verdict(answer.access));
  });
  return card(
    'Test a publish',
    null,
    h(
      'form',
      { class: 'body form', onsubmit },
      field('Publisher', 'w1', kind),
      field('Name', 'w1', name),
      field('Topic', 'w3', topic),
      h('button', { class: 'act w1' }, 'Test'),
      result,
    ),
  );
}
