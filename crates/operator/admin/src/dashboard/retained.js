// Page of retained messages: a tree of topics, or the matches of a filter. Shows and deletes them.

import { ask, newestOnly } from './api.js';
import { dialog } from './dialog.js';
import { h, show, update } from './dom.js';
import { counted, exactTime, visible, whole } from './format.js';
import { Harm } from './harm.js';
import { List, trimmed } from './list.js';
import { mayWrite } from './live.js';
import { messageView, preview, topicButton } from './message.js';
import { orMissing, Seen } from './seen.js';
import { watchCard } from './watch.js';
import {
  asOfNow,
  button,
  card,
  empty,
  heading,
  iconButton,
  link,
  mono,
  publisherLink,
  searchField,
} from './widgets.js';

/// Topics that the preview of a deletion names.
const PREVIEW_MAX = 10;
/// Messages that one request deletes.
const BATCH = 1000;

export function retained(page, query) {
  const [trail, chosen] = [h('nav', { class: 'trail', 'aria-label': 'Branch' }), h('div', { class: 'optional' })];
  const search = searchField('A branch or filter: site/7, +/7/#', query.filter);
  const searched = () => trimmed(search.querySelector('input').value);
  const watching = watchCard(() => (hasWildcards(searched()) ? searched() : `${asPrefix(searched())}#`));
  const newest = newestOnly();
  const remove = (branch) => deleteBranch(branch).then(list.reload);
  const list = new List({
    request: ({ filter }) => (hasWildcards(filter) ? ['retained', { filter }] : ['retained/tree', { branch: filter }]),
    controls: [search, trail],
    columns: columns(open, remove),
    nothing: (isSearch) =>
      empty(
        'No retained messages',
        isSearch ? 'No topic matches. Write whole levels.' : 'Messages with the RETAIN flag appear here.',
        'retained',
      ),
    loaded: (_, { filter }) => update(trail, !hasWildcards(filter) && trailTo(asPrefix(filter))),
  });

  async function open(topic) {
    const message = await newest(ask('retained/message', { query: { topic } }));
    if (!message) return;
    show(
      chosen,
      messageCard(message, async () => {
        if (!(await deleteMessage(message))) return;
        show(chosen);
        list.reload();
      }),
    );
    chosen.scrollIntoView({ behavior: 'smooth', block: 'nearest' });
  }

  page.append(
    heading('Retained messages', 'The last retained message of each topic in the cluster, level by level.'),
    chosen,
    list.element,
    watching.element,
  );
  return watching.stop;
}

function hasWildcards(filter) {
  return /[+#]/.test(filter);
}

function asPrefix(branch) {
  return branch === '' || branch.endsWith('/') ? branch : `${branch}/`;
}

/// Links to the branches above this one.
function trailTo(prefix) {
  const levels = prefix.split('/').slice(0, -1);
  const step = (level, index) => link(mono(`${level}/`), 'retained', { filter: `${levels.slice(0, index + 1).join('/')}/` });
  return levels.length > 0 && [link('All', 'retained'), levels.map(step)];
}

/// An item is an entry of the tree, or a message that matches a filter.
function columns(open, remove) {
  const messageOf = (item) => ('count' in item ? item.message : item);
  const ofMessage = (content) => (item) => messageOf(item) && content(messageOf(item));
  const name = (item) =>
    messageOf(item)
      ? topicButton(item.topic, () => open(item.topic))
      : link(h('strong', {}, mono(item.topic)), 'retained', { filter: item.topic });
  const below = (item) => (messageOf(item) ? 0 : item.count);
  const storedAt = (item) => messageOf(item)?.stored_at_ms ?? 0;
  const removal = (item) => !messageOf(item) && iconButton('remove', `Delete ${item.topic}`, () => remove(item));
  return [
    ['Topic', name, 'text', (item) => item.topic],
    ['Below', (item) => below(item) > 0 && whole(item.count), 'num', below],
    ['Message', ofMessage(preview), 'wide'],
    ['Stored', (item) => storedAt(item) > 0 && exactTime(storedAt(item)), 'soft', storedAt],
    ['Publisher', ofMessage(({ publisher }) => publisherLink(publisher)), 'text'],
    mayWrite() && ['', removal, 'side-cell actions'],
  ];
}

/// Shows what is in a branch, and deletes it after a confirmation.
async function deleteBranch({ topic }) {
  const harm = await Harm.shown(async () => {
    const found = (await messagesOf(`${topic}+/#`)).sort((a, b) => b.stored_at_ms - a.stored_at_ms);
    const lines = found.slice(0, PREVIEW_MAX).map((one) => visible(one.topic));
    if (found.length > lines.length) lines.push(`and ${whole(found.length - lines.length)} more`);
    const sum = `This deletes ${counted(found.length, 'retained message')}, the newest first:`;
    return {
      // Each value counts by itself, so a new one is noticed even if the total is the same.
      numbers: Object.fromEntries(found.map((one) => [`${one.stored_at_ms} ${one.topic}`, 1])),
      text: [h('p', {}, sum), h('pre', {}, lines.join('\n'))],
      messages: found.map((one) => ({ topic: one.topic })),
    };
  });
  return dialog({
    title: `Delete all below "${topic}"?`,
    text: 'They are deleted on all nodes. Subscribers are not notified. It cannot be undone.',
    content: harm.element,
    verb: 'Delete the branch',
    danger: true,
    async submit() {
      const { messages } = await harm.check();
      for (let start = 0; start < messages.length; start += BATCH)
        await ask('retained', { method: 'POST', body: { messages: messages.slice(start, start + BATCH) } });
      return `Deleted ${counted(messages.length, 'retained message')}`;
    },
  });
}

/// The topics that match a filter.
async function messagesOf(filter) {
  const messages = [];
  let after = '';
  do {
    const found = await ask('retained', { query: { filter, after, limit: BATCH } });
    messages.push(...found.items.map(({ topic, stored_at_ms }) => ({ topic, stored_at_ms })));
    after = found.next;
  } while (after);
  return messages;
}

function messageCard(message, remove) {
  return card(
    'Retained message',
    null,
    h(
      'div',
      { class: 'body stack' },
      messageView(message, { Shard: message.shard }),
      asOfNow(),
      mayWrite() && h('div', { class: 'row' }, button('Delete', remove, 'danger')),
    ),
  );
}

function deleteMessage(message) {
  const { topic } = message;
  const seen = new Seen(message, {
    read: () => orMissing(ask('retained/message', { query: { topic } })),
    lines: ({ payload, publisher }) => [`Payload: ${payload}`, `Publisher: ${publisher || 'HTTP API'}`],
    advice: 'Confirm again to delete the new value.',
    hidden: 'Its QoS or its properties have changed.',
  });
  return dialog({
    title: 'Delete this retained message?',
    text: `This deletes the retained message of ${topic} on all nodes. Subscribers are not notified.`,
    verb: 'Delete',
    danger: true,
    async submit() {
      await seen.change((condition) => ask('retained/message', { method: 'DELETE', query: { topic }, condition }));
      return 'Deleted';
    },
  });
}
