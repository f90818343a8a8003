// A card that explains where a message would be delivered.

import { ask, newestOnly } from './api.js';
import { h, show } from './dom.js';
import { counted, whole } from './format.js';
import { nodeName } from './live.js';
import { banner, card, field, input, link, mono, reporting, select } from './widgets.js';

export function explainCard() {
  const topic = input('topic', { placeholder: 'fleet/7/position', required: true });
  const qos = select(
    'qos',
    [0, 1, 2].map((level) => [level, `QoS ${level}`]),
    1,
  );
  const result = h('div', { class: 'w6 optional' });
  const newest = newestOnly();
  const onsubmit = reporting(async () => {
    const answer = await newest(ask('explain', { query: { topic: topic.value, qos: qos.value } }));
    if (answer) show(result, answer.problem ? banner('bad', answer.problem) : steps(answer));
  });
  return card(
    'Explain the delivery of a message',
    null,
    h(
      'form',
      { class: 'body form', onsubmit },
      field('Topic', 'w4', topic),
      field('QoS', 'w1', qos),
      h('button', { class: 'act main-act w1' }, 'Explain'),
      result,
    ),
  );
}

function steps({ matched, node, here, nodes, shards, groups, streams, integrations, retained_shard }) {
  const stores = (kind, names) =>
    names.map((name) => step('+', true, [`To the ${kind} `, link(name, `${kind}s`, { name })]));
  const found = matched
    ? [localStep(here, node), nodes.map(nodeStep), shards.map(shardStep), groups.map(groupStep)]
    : step(
        '0',
        false,
        'No subscription matches the topic. The publisher gets reason code 0x10 ' +
          '(no matching subscribers), unless the message is retained.',
      );
  return h(
    'div',
    { class: 'steps' },
    found,
    stores('stream', streams),
    stores('integration', integrations),
    h(
      'p',
      { class: 'small faint' },
      `The retained message of this topic is stored in shard ${retained_shard}.`,
    ),
  );
}

function step(mark, delivers, title, clients = []) {
  const chip = (id) => h('a', { class: 'pill', href: `#/clients/${encodeURIComponent(id)}` }, mono(id));
  return h(
    'div',
    { class: delivers ? 'step' : 'step off' },
    h('div', { class: 'mark' }, mark),
    h('div', { class: 'row' }, h('div', {}, title), h('div', { class: 'chips optional' }, clients.map(chip))),
  );
}

function localStep({ count, items }, node) {
  if (!count) return step('0', false, `No matching connections on ${node}`);
  return step(
    whole(count),
    true,
    `To ${counted(count, 'connection')} of ${node}, directly`,
    items.map((one) => one.client_id),
  );
}

function nodeStep({ name, skipped, qos_0_only }) {
  if (skipped)
    return step('→', false, `Not to ${name}: its sessions receive messages above QoS 0 through their shards`);
  return step('→', true, `To ${name}, which has connected subscribers${qos_0_only ? ' for QoS 0' : ''}`);
}

function shardStep({ shard, leader, sessions, items, skipped }) {
  if (skipped) return step('#', false, `Not to shard ${shard}: QoS 0 messages are not queued`);
  const receivers =
    sessions === null ? 'which did not respond' : `queued for ${counted(sessions, 'session')}`;
  return step('#', true, `To shard ${shard} (leader: ${nodeName(leader) ?? 'none'}), ${receivers}`, items);
}

function groupStep({ filter, strategy, members, is_stored }) {
  const way = is_stored ? '; it waits in the backlog' : '';
  return step(
    '1',
    true,
    ['To one member of ', h('code', {}, filter), `, selected by ${strategy}${way}`],
    members.map((member) => member.client_id),
  );
}
