// Page of tenants: their usage beside their quotas. Suspends, resumes and deletes them.

import { ask, pathName } from './api.js';
import { seenBan } from './bans.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { bytes, counted, dateAndTime, whole } from './format.js';
import { Harm } from './harm.js';
import { List } from './list.js';
import { isOperator, mayWrite } from './live.js';
import { button, empty, facts, field, heading, input, pill, prose, reporting, searchField } from './widgets.js';

export function tenants(page, query) {
  const change = (action, tenant) => () => action(tenant).then(list.reload);
  const actions = (one) =>
    h(
      'span',
      { class: 'row end', style: { flexWrap: 'nowrap' } },
      one.suspension
        ? button(one.is_deleted ? 'Reuse the name' : 'Resume', change(resume, one))
        : button('Suspend', change(suspend, one)),
      button('Delete', change(remove, one), 'danger'),
    );
  const list = new List({
    path: 'tenants',
    controls: searchField('The beginning of a name', query.filter),
    columns: [
      ['Tenant', nameCell, 'text', (one) => one.name],
      ['Connections', connections, 'num', (one) => one.connections],
      ['Sessions', (one) => used(one.sessions, one.quotas.sessions_max, whole), 'num', (one) => one.sessions],
      ['Stored', (one) => used(stored(one), one.quotas.stored_bytes_max, bytes), 'num', stored],
      ['Published', (one) => whole(one.published.messages), 'num', (one) => one.published.messages],
      ['Refusals', (one) => whole(one.refusals), 'num', (one) => one.refusals],
      mayWrite() && isOperator() && ['', actions, 'side-cell actions'],
    ],
    nothing: (isSearch) => empty(isSearch ? 'No tenant matches' : 'No tenants', null, 'tenants'),
  });
  const subject = isOperator() ? 'The customers that share this cluster.' : 'What your tenant uses.';
  page.append(
    heading('Tenants', `${subject} Traffic counts from the start of each node.`),
    list.element,
  );
}

/** @param {Record<string, {bytes: number}>} usage */
function stored({ queued, pending, retained, timers, streams }) {
  return queued.bytes + pending.bytes + retained.bytes + timers.bytes + streams.bytes;
}

function used(amount, max, format) {
  return max > 0 ? `${format(amount)} of ${format(max)}` : format(amount);
}

/// The quota applies to each node, and the number is that of the cluster.
function connections({ connections: count, quotas: { connections_max: max } }) {
  return max > 0 ? `${whole(count)}, at most ${whole(max)} on each node` : whole(count);
}

function nameCell(tenant) {
  const name = h('button', { class: 'link mono', onclick: reporting(() => details(tenant)) }, tenant.name);
  return [name, tenant.suspension && [' ', pill('warn', tenant.is_deleted ? 'deleted' : 'suspended')]];
}

function details({ name, suspension, quotas, ...usage }) {
  const volume = (amount, max = {}) => {
    const noun = (max.messages || amount.messages) === 1 ? 'message' : 'messages';
    return `${used(amount.messages, max.messages, whole)} ${noun}, ${used(amount.bytes, max.bytes, bytes)}`;
  };
  const onEachNode = (max, format, unit = '') => max > 0 && `${format(max)}${unit} on each node`;
  const rate = quotas.publish_per_second_max;
  const all = facts({
    Suspended: suspension && `since ${dateAndTime(suspension.since_ms)} ${suspension.reason}`,
    Connections: whole(usage.connections),
    'Connection quota': onEachNode(quotas.connections_max, whole),
    Sessions: used(usage.sessions, quotas.sessions_max, whole),
    'Subscription quota': onEachNode(quotas.subscriptions_max, whole),
    Stored: used(stored(usage), quotas.stored_bytes_max, bytes),
    Queued: volume(usage.queued),
    Pending: volume(usage.pending),
    Retained: volume(usage.retained, quotas.retained_max),
    Timers: volume(usage.timers, quotas.timers_max),
    'Streams and groups': volume(usage.streams),
    Published: volume(usage.published),
    'Message quota': onEachNode(rate.messages, whole, ' a second'),
    'Byte quota': onEachNode(rate.bytes, bytes, ' a second'),
    Sent: volume(usage.sent),
    Refusals: whole(usage.refusals),
  });
  return dialog({ title: name, content: h('div', { class: 'w6' }, all) });
}

function pathOf(name, part) {
  return `tenants/${pathName(name)}/${part}`;
}

function suspend({ name, connections }) {
  const seen = seenBan({ kind: 'tenant', value: name }, null);
  return dialog({
    title: `Suspend ${name}?`,
    text:
      'Its clients are disconnected and refused on all nodes. Its data stays. ' +
      `Connected now: ${counted(connections, 'client')}.`,
    content: field('Reason', 'w6', input('reason')),
    verb: 'Suspend the tenant',
    danger: true,
    async submit(body) {
      await seen.change((condition) => ask(pathOf(name, 'suspension'), { method: 'PUT', body, condition }));
      return `Suspended ${name}`;
    },
  });
}

function resume({ name, suspension, is_deleted }) {
  const seen = seenBan(suspension, suspension);
  return dialog({
    title: `Resume ${name}?`,
    text: is_deleted
      ? 'This tenant was deleted. Its name then admits clients again, as an empty tenant. Its old tokens stay revoked.'
      : 'Its clients can connect again at once.',
    verb: 'Resume the tenant',
    async submit() {
      await seen.change((condition) => ask(pathOf(name, 'suspension'), { method: 'DELETE', condition }));
      return `Resumed ${name}`;
    },
  });
}

async function lossByDeletion(name) {
  const { removes, revokes, leaves } = await ask(pathOf(name, 'deletion'));
  const lines = [
    counted(removes.users, 'user'),
    counted(removes.sessions, 'session'),
    counted(removes.retained, 'retained message'),
    counted(removes.timers, 'timer'),
    ...removes.streams,
  ];
  const text = [
    h('pre', {}, lines.join('\n')),
    revokes.length > 0 && h('p', {}, prose(`It revokes ${revokes.join('; ')}.`)),
    h('p', {}, prose(`These are the operator's, and stay: ${leaves.join('; ')}.`)),
  ];
  const { users, sessions, retained, timers, streams } = removes;
  return { numbers: { users, sessions, retained, timers, streams: streams.length }, text };
}

async function remove({ name }) {
  const harm = await Harm.shown(() => lossByDeletion(name));
  return dialog({
    title: `Delete ${name}?`,
    text: 'This suspends the tenant, and deletes all that it owns. It cannot be undone.',
    content: [harm.element, field('Type its name to confirm', 'w6', input('confirmed', { required: true }))],
    verb: 'Delete the tenant',
    danger: true,
    async submit({ confirmed }) {
      if (confirmed !== name) throw new Error(`That is not ${name}. Nothing was deleted.`);
      await harm.check();
      let step;
      do step = await ask(pathOf(name, 'deletion'), { method: 'POST' });
      while (!step.is_done);
      return `Deleted ${name}`;
    },
  });
}
