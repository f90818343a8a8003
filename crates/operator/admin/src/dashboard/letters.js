// Dead letters of a group or an integration: list, show, requeue and discard.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h, show } from './dom.js';
import { bytes, counted, dateAndTime } from './format.js';
import { Harm, uncounted } from './harm.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
import { messageView, showMessage, topicButton } from './message.js';
import { searchOptions } from './search.js';
import { button, empty, iconButton, mono, publisherLink, toast } from './widgets.js';

const PATH = 'streams/dead-letters';

/// A card that exists while the group has dead letters. `cause` is the title of the column that
/// explains a failure, and the function from a dead letter to its content. `readGroup` resolves to the
/// group's present numbers.
export function deadLetterCard(name, cause, readGroup) {
  const element = h('div', { class: 'optional' });
  return {
    element,
    setCount(count) {
      // A list stops its requests when it leaves the page.
      if (!count) show(element);
      else if (!element.hasChildNodes()) show(element, letterList(name, cause, readGroup));
    },
  };
}

function letterList(name, [causeTitle, causeOf], readGroup) {
  const change = (action, selection) => () => action({ name, ...selection }).then(list.reload);
  const open = (id) => () => showLetter(name, id, [causeTitle, causeOf]);
  const list = new List({
    ...searchOptions(
      PATH,
      name,
      h('h2', { class: 'grow' }, 'Dead letters'),
      mayWrite() && button('Requeue all', change(requeueAll)),
      mayWrite() && button('Discard all', change((group) => discardAll(group, readGroup)), 'danger'),
    ),
    columns: [
      ['Topic', ({ id, topic }) => topicButton(topic, open(id)), 'text'],
      [causeTitle, causeOf, 'text wide'],
      ['Publisher', (letter) => publisherLink(letter.publisher), 'text'],
      ['Size', (letter) => bytes(letter.bytes), 'num'],
      ['Deliveries', (letter) => letter.deliveries, 'num'],
      ['Id', (letter) => mono(letter.id), 'soft'],
      ['Failed', (letter) => dateAndTime(letter.failed_at_ms), 'soft'],
      mayWrite() && [
        '',
        ({ id }) => [
          iconButton('requeue', `Requeue ${id}`, change(requeueOne, { ids: [id] })),
          iconButton('remove', `Discard ${id}`, change(discardOne, { id })),
        ],
        'side-cell actions',
      ],
    ],
    nothing: (isSearch) => empty(isSearch ? 'No dead letter matches' : 'No dead letters'),
  });
  return list.element;
}

async function showLetter(name, id, [causeTitle, causeOf]) {
  const letter = await ask(`${PATH}/message`, { query: { name, id } });
  return showMessage('Dead letter', letter, { [causeTitle]: causeOf(letter), Deliveries: letter.deliveries });
}

/// Requeues or discards dead letters, in as many requests as it takes. Returns their count.
async function takeOut(action, body) {
  let count = 0;
  let after = '';
  do {
    const part = await ask(`${PATH}/${action}`, { method: 'POST', query: { in_parts: true, after }, body });
    count += part.count;
    after = part.next;
  } while (after);
  return count;
}

async function requeue(selection) {
  const count = await takeOut('requeue', selection);
  return `Requeued ${counted(count, 'message')}`;
}

function requeueOne(selection) {
  return requeue(selection).then(toast);
}

function requeueAll({ name }) {
  return dialog({
    title: 'Requeue all dead letters?',
    text: 'This includes those that a search hides. They go to the end of the backlog. Fix their cause first, or they fail again.',
    verb: 'Requeue',
    submit: () => requeue({ name, all: true }),
  });
}

async function discard(selection) {
  const count = await takeOut('discard', selection);
  return `Discarded ${counted(count, 'message')}`;
}

async function discardOne({ name, id }) {
  const letter = await ask(`${PATH}/message`, { query: { name, id } });
  return dialog({
    title: `Discard the dead letter ${id}?`,
    text: 'This cannot be undone.',
    content: messageView(letter),
    verb: 'Discard',
    danger: true,
    wide: true,
    submit: () => discard({ name, ids: [id] }),
  });
}

async function discardAll({ name }, readGroup) {
  const harm = await Harm.shown(async () => {
    const group = await readGroup();
    const letters = counted(group.dead_letters, 'dead letter');
    const text = `This deletes ${letters}, even if a search hides some.${uncounted(group)} It cannot be undone.`;
    return { numbers: { letters: group.dead_letters, unknown: Number(!group.is_complete) }, text };
  });
  return dialog({
    title: 'Discard all dead letters?',
    content: harm.element,
    verb: 'Discard',
    danger: true,
    submit: () => harm.check().then(() => discard({ name, all: true })),
  });
}
