// Page of clients: a searchable list. A search also finds clients that were refused.

import { ask } from './api.js';
import { showBehind } from './behind.js';
import { clientPage, statePill, userLink } from './client.js';
import { connectCard } from './connect.js';
import { h, show, update } from './dom.js';
import { bytes, whole } from './format.js';
import { List } from './list.js';
import { isOperator, live, nodeLink } from './live.js';
import { refusalCard, unnamedRefusalsHint } from './refusals.js';
import { clientLink, empty, heading, input, searchField, select } from './widgets.js';

const COLUMNS = [
  ['Client', (client) => clientLink(client.client_id), 'text', (client) => client.client_id],
  ['State', statePill, 'side-cell'],
  ['User', (client) => userLink(client.user), 'text', (client) => client.user],
  ['Node', (client) => client.node_id && (isOperator() ? nodeLink(client.node_id) : client.node)],
  ['Address', (client) => client.address, 'soft'],
  ['Subscriptions', (client) => whole(client.subscriptions), 'num', (client) => client.subscriptions],
  [
    'Queued',
    (client) => client.queued_messages && `${whole(client.queued_messages)} (${bytes(client.queued_bytes)})`,
    'num',
    (client) => client.queued_messages,
  ],
];

/// A client without a session is in no list, but may have a story.
function storyLink(id) {
  return id && h('p', { class: 'soft' }, 'If this is a whole client id, see the last connections of ', clientLink(id), '.');
}

export function clients(page, query, clientId) {
  if (clientId) return clientPage(page, clientId);
  const [welcome, refused] = [h('div', { class: 'optional' }), h('div', { class: 'optional' })];
  const [behind, story] = [h('div', { class: 'optional' }), h('div', { class: 'optional' })];
  const members = live.overview?.cluster.members ?? [];
  let latestSearch;

  async function loaded({ items }, search) {
    if (Object.values(search).some(Boolean)) show(welcome);
    else if (isOperator() && !items.length && !welcome.firstChild) show(welcome, connectCard());
    latestSearch = search;
    const { user, address } = search;
    update(story, !items.some((one) => one.client_id === search.filter) && storyLink(search.filter));
    const filter = search.filter || address;
    const found =
      (filter || user) && (await ask('refusals', { query: { filter, user, limit: 10 } }).catch(() => null));
    if (search === latestSearch) update(refused, found && refusalCard(found.items, filter || user));
  }

  const list = new List({
    path: 'clients',
    controls: [
      searchField('Part of a client id', query.filter),
      input('user', {
        type: 'search',
        placeholder: 'User',
        'aria-label': 'Exact user name',
        value: query.user,
      }),
      input('address', {
        type: 'search',
        placeholder: 'Address',
        'aria-label': 'IP address or CIDR block',
        value: query.address,
      }),
      select(
        'connected',
        [
          ['', 'Any state'],
          ['true', 'Connected'],
          ['false', 'Offline'],
        ],
        query.connected,
      ),
      members.length > 1 &&
        select('node', [['', 'Any node'], ...members.map(({ name }) => [name, name])], query.node),
    ],
    columns: COLUMNS,
    nothing: (isSearch) =>
      isSearch
        ? empty('No session matches', unnamedRefusalsHint(), 'search')
        : empty('No clients', 'No client is connected, and none has a persistent session.', 'clients'),
    loaded,
  });
  page.append(
    heading('Clients', 'Connected clients of all nodes, and offline ones with a persistent session.'),
    welcome,
    behind,
    story,
    list.element,
    refused,
  );
  // A search is about particular clients.
  return query.filter || query.user || query.address || !isOperator() ? undefined : showBehind(behind);
}
