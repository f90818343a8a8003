// Page that compares the settings and access files of all nodes.

import { h, update } from './dom.js';
import { watch } from './streams.js';
import { banner, card, documentLink, empty, heading, hint, mono, pill, table } from './widgets.js';

const DIFFERENCE_COLUMNS = [
  ['Key', (one) => mono(one.key), 'text name'],
  ['State', (one) => (one.is_exempt ? pill('', 'exempt') : pill('warn', 'differs')), 'side-cell narrow-cell'],
  ['Values', (one) => one.values.map(valueLine), 'text wide'],
];
const RESTART_COLUMNS = [
  ['Node', (one) => one.node, 'name'],
  ['Keys', (one) => mono(one.keys.join(', ')), 'text wide'],
];

export function settings(page) {
  const content = h('div', { class: 'stack' });
  const manual = documentLink('Manual', '/docs/nodes-that-differ');
  page.append(heading('Compare nodes', 'The settings and access files that are in use.', manual), content);
  return watch('config/compare', {}, null, (comparison) => {
    const { error, nodes, differences, needs_restart: pending, failed_reloads: failed, notes } = comparison;
    if (error) return update(content, banner('bad', error.message));
    return update(
      content,
      failed?.length > 0 &&
        banner('bad', `${failed.join(', ')} could not load the changed files. The previous settings are in use.`),
      notes.map((note) => banner('warn', note)),
      card(
        'Differences',
        hint(nodes.join(', ')),
        differences.length ? table(DIFFERENCE_COLUMNS, differences) : empty('No differences', null, 'check'),
      ),
      pending.length > 0 && card('Waiting for a restart', null, table(RESTART_COLUMNS, pending)),
    );
  });
}

function valueLine({ value, nodes }) {
  const shown = value === null ? hint('not set, or the default') : mono(value);
  return h('div', {}, h('strong', {}, nodes.join(', ')), ': ', shown);
}
