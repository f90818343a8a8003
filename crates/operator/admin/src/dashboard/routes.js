// Page of topics: explains where a message would be delivered, and lists subscriptions and routes.

import { h, show } from './dom.js';
import { explainCard } from './explain.js';
import { counted, whole } from './format.js';
import { List } from './list.js';
import { isOperator, nodeLink } from './live.js';
import { clientLink, empty, heading, hint, input, mono, pill, searchField, tabs } from './widgets.js';

export const SUBSCRIPTION_COLUMNS = [
  ['Filter', (one) => [mono(one.filter), one.group && [' ', pill('info', 'shared')]], 'text'],
  ['QoS', (one) => one.qos],
  [
    'Session',
    (one) => (one.kept ? 'persistent' : ['non-persistent', one.node && `, on ${one.node}`]),
    'soft',
  ],
  ['Options', options, 'soft'],
];
const ROUTE_COLUMNS = [
  [
    'Filter',
    (one) => [mono(one.filter), one.members > 0 && [' ', pill('info', counted(one.members, 'member'))]],
    'text',
  ],
  ['Nodes', (one) => one.nodes.length > 0 && h('span', { class: 'row' }, one.nodes.map(routeNode)), 'wide'],
  ['Shards', (one) => one.shards.join(', '), 'soft text'],
  ['Connections here', (one) => whole(one.connections_here), 'num'],
];

export function routes(page, query, view) {
  if (!isOperator()) {
    page.append(heading('Topics', 'The subscriptions of your clients.'), subscriptionList(query));
    return;
  }
  const list = h('div', {}, view === 'table' ? routeList(query) : subscriptionList(query));
  const choice = tabs(
    [
      ['', 'Subscriptions'],
      ['table', 'Routes'],
    ],
    view,
    (chosen) => {
      history.replaceState(null, '', `#/routes/${chosen}`);
      show(list, chosen ? routeList({}) : subscriptionList({}));
    },
  );
  page.append(
    heading('Topics', 'Subscriptions, routes, and the destinations of a message.'),
    explainCard(),
    choice,
    list,
  );
}

function subscriptionList(query) {
  return new List({
    path: 'subscriptions',
    controls: [
      searchField('Part of a topic filter', query.filter),
      input('client', {
        type: 'search',
        placeholder: 'Client id',
        'aria-label': 'Part of a client id',
        value: query.client,
      }),
    ],
    columns: SUBSCRIPTION_COLUMNS.toSpliced(1, 0, [
      'Client',
      (one) => clientLink(one.client_id),
      'text wide',
    ]),
    nothing: (isSearch) => empty(isSearch ? 'No subscription matches' : 'No subscriptions', null, 'routes'),
  }).element;
}

function routeList(query) {
  return new List({
    path: 'routes',
    controls: searchField('Part of a topic filter', query.filter),
    columns: ROUTE_COLUMNS,
    nothing: (isSearch) => empty(isSearch ? 'No route matches' : 'No routes', null, 'routes'),
  }).element;
}

function options({ no_local, retain_as_published, subscription_id }) {
  return [
    no_local && 'no local',
    retain_as_published && 'retain as published',
    subscription_id && `id ${subscription_id}`,
  ]
    .filter(Boolean)
    .join(', ');
}

function routeNode({ node_id, qos_0_only }) {
  return h('span', {}, nodeLink(node_id), qos_0_only && hint(' QoS 0'));
}
