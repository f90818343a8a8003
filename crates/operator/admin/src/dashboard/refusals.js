// Page of refusals: connections and operations that any node has refused, with the reason.

import { h, update } from './dom.js';
import { reasonCode, span, whole } from './format.js';
import { List } from './list.js';
import {
  card,
  clientLink,
  documentLink,
  empty,
  heading,
  hint,
  input,
  link,
  mono,
  pill,
  prose,
  searchField,
  table,
} from './widgets.js';

const line = (...content) => h('div', {}, content);
const joined = (...parts) => parts.filter(Boolean).join(' · ');
const COLUMNS = [
  [
    'Client',
    (one) => [
      one.client_id ? receiver(one) : h('span', { class: 'faint' }, 'no client id'),
      line(hint(joined(one.user, one.address))),
    ],
    'text name',
  ],
  ['Kind', (one) => pill('warn', one.kind), 'side-cell'],
  [
    'Reason',
    (one) => [
      line(prose(one.reason)),
      one.advice && h('div', { class: 'small soft' }, prose(one.advice)),
      circumstances(one),
    ],
    'text wide',
  ],
  ['Count', (one) => whole(one.count), 'num'],
  ['Last', (one) => (one.ago_s < 5 ? 'just now' : `${span(one.ago_s)} ago`), 'num soft'],
];

export function refusals(page, query) {
  const kind = input('kind', { type: 'hidden', value: query.kind });
  const chips = h('div', { class: 'chips' });
  const chip = ({ kind: name, description, count }) => {
    const onclick = () => {
      kind.value = name;
      list.form.dispatchEvent(new Event('input'));
    };
    return h(
      'button',
      {
        type: 'button',
        class: 'pill',
        title: description,
        'aria-pressed': String(name === kind.value),
        onclick,
      },
      name || 'all',
      h('b', {}, whole(count)),
    );
  };
  const list = new List({
    path: 'refusals',
    limit: 200,
    controls: [searchField('Client id, user, address or topic', query.filter), kind, chips],
    columns: COLUMNS,
    nothing: (isSearch) =>
      isSearch
        ? empty('No refusal matches', unnamedRefusalsHint(), 'search')
        : empty(
            'No refusals',
            'If a client cannot connect, it does not reach a node: check its address and the firewall.',
            'check',
          ),
    loaded({ kinds }) {
      const all = { kind: '', count: kinds.reduce((sum, one) => sum + one.count, 0) };
      const present = kinds.filter((one) => one.count || one.kind === kind.value);
      update(chips, present.length > 0 && [all, ...present].map(chip));
    },
  });
  page.append(
    heading('Refusals', [
      'Recently refused connections and operations, and dropped messages. ',
      documentLink('Kinds and remedies', '/docs/refusals'),
    ]),
    list.element,
  );
}

/// Groups and streams also lose messages, but have no client page.
function receiver({ kind, client_id }) {
  return kind === 'drop' && client_id.startsWith('$') ? mono(client_id) : clientLink(client_id);
}

function circumstances({ action, topic, reason_code, listener, node }) {
  return hint(
    action,
    topic && [' ', mono(topic)],
    ' · ',
    joined(reason_code && reasonCode(reason_code), listener && `listener ${listener}`, node),
  );
}

/// A card with these refusals, if there are any, and a link to all that match `filter`.
export function refusalCard(items, filter) {
  return (
    items.length > 0 &&
    card('Recent refusals', link('Show all', 'refusals', { filter }), table(COLUMNS, items))
  );
}

export function unnamedRefusalsHint() {
  return [
    'A failed TLS or WebSocket handshake has no client id. Look for its address among ',
    link('all refusals', 'refusals'),
    '.',
  ];
}
