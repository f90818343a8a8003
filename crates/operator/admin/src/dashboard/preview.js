// Shows in a dialog who would lose and gain what by a change of the rules.

import { ask, newestOnly } from './api.js';
import { h, show } from './dom.js';
import { counted, whole } from './format.js';
import { warningBanners } from './warnings.js';
import { banner, button, hint, mono, pill, prose, table } from './widgets.js';

const EFFECTS = [
  ['subscriptions', 'bad', 'loses subscription'],
  ['loses_publish', 'warn', 'loses publish'],
  ['loses_subscribe', 'warn', 'loses subscribe'],
  ['gains_publish', 'info', 'gains publish'],
  ['gains_subscribe', 'info', 'gains subscribe'],
];

/// The part of a dialog that previews a change on request. `preview` gets the values of the form,
/// and returns the node's answer. Further input removes the result, which it outdates.
/// `check` fails once if anybody would lose rights, unless the operator has seen that.
export function previewPanel(preview) {
  const result = h('div', { class: 'form w6 optional', role: 'status' });
  const newest = newestOnly();
  let isShown = false;
  const clear = () => {
    isShown = false;
    return newest(null).then(() => show(result));
  };
  const run = async () => {
    const form = result.closest('form');
    form.oninput = (/** @type {{target: any}} */ { target }) => target.name !== 'consent' && clear();
    show(result, h('p', { class: 'soft w6' }, 'Checking sessions and users…'));
    const values = Object.fromEntries(new FormData(form));
    const answer = await newest(preview(values).catch((error) => ({ error })));
    if (!answer) return null;
    isShown = true;
    show(result, answer.error ? failure(answer.error) : report(answer));
    return answer;
  };
  const check = async () => {
    if (isShown) return;
    const answer = await run();
    if (!answer) throw new Error('Nothing was saved, because the input has changed. Confirm again.');
    // The change itself reports a mistake in the rules.
    if (answer.error) await clear();
    else if (answer.sessions.losing + answer.users.losing > 0)
      throw new Error('Nothing was saved yet: clients would lose rights, as shown above. Confirm again to go on.');
  };
  const renew = async () => {
    if ((await run())?.error) await clear();
  };
  return { content: [h('div', { class: 'row w6' }, button('Show who is affected', run)), result], check, renew };
}

/// Asks for the effect of these lines. Null stands for rules that are switched off.
export function previewOf(items) {
  return ask('rules/preview', { method: 'POST', body: { items } });
}

function failure(error) {
  return h('div', { class: 'w6' }, banner('bad', prose(error.message.replace(/; (?=line \d)/g, '\n'))));
}

function report({ warnings, sessions, users, subscriptions, items, notes }) {
  const of = (counts, key, noun) => `${whole(counts[key])} of ${counted(counts.checked, noun)}`;
  const both = (key) => `${of(sessions, key, 'session')} and ${of(users, key, 'stored user')}`;
  return [
    warningBanners(warnings),
    h(
      'p',
      { class: 'w6' },
      h('strong', {}, `${counted(subscriptions, 'subscription')} would be forbidden. `),
      `${both('losing')} would lose rights. `,
      sessions.gaining + users.gaining > 0 && `${both('gaining')} would gain rights.`,
    ),
    items.length > 0 &&
      h(
        'div',
        { class: 'w6 affected' },
        table(
          [
            ['Client', (item) => (item.client_id === null ? hint('stored user') : client(item)), 'text'],
            ['User', (item) => item.user && mono(item.user), 'text'],
            ['Effect', effects, 'text wide'],
          ],
          items,
        ),
      ),
    notes.map((note) => h('p', { class: 'small faint w6' }, note)),
  ];
}

function client({ client_id, connected }) {
  return [mono(client_id), !connected && hint(' away')];
}

function effects(item) {
  return EFFECTS.flatMap(([key, kind, label]) =>
    item[key].map((topics) => h('div', { class: 'row' }, pill(kind, label), mono(topics))),
  );
}
