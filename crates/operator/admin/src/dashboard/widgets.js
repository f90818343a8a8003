// Building blocks of the pages: headings, cards, tables, fields and notifications.

import { queryString } from './api.js';
import { h, icon } from './dom.js';
import { clock, visible } from './format.js';

export function heading(title, subtitle, ...actions) {
  return h(
    'div',
    { class: 'head' },
    h('div', { class: 'grow' }, h('h1', {}, title), h('p', { class: 'sub' }, subtitle)),
    h('div', { class: 'row' }, actions),
  );
}

/// A card with a title, and `extra` to the right of it.
export function card(title, extra, ...content) {
  return h('section', { class: 'card' }, h('div', { class: 'title' }, h('h2', {}, title), extra), content);
}

export function body(...content) {
  return h('div', { class: 'body' }, content);
}

export function hint(...text) {
  return h('span', { class: 'small faint' }, text);
}

/// The note for content that does not refresh itself.
export function asOfNow() {
  return hint(`As of ${clock(Date.now())}. This does not refresh itself.`);
}

/// Names up to this length are not wrapped in a table.
const SHORT_NAME_MAX = 28;

/// A name, such as an id or a topic. Blanks at its ends and doubled ones are marked.
export function mono(name) {
  if (typeof name !== 'string') return h('span', { class: 'mono' }, name);
  const mark = (part, index) => (index % 2 ? h('span', { class: 'blanks' }, part) : part);
  const parts = visible(name).split(/(^ +| +$| {2,})/).map(mark);
  return h('span', { class: name.length > SHORT_NAME_MAX ? 'mono' : 'mono short' }, parts);
}

export function pill(kind, text) {
  return h('span', { class: `pill ${kind}` }, text);
}

/// Text in which `backticks` mark code, as in the messages of the node.
export function prose(text) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h('code', {}, part) : part));
}

export function empty(title, text, name = 'inbox') {
  return h('div', { class: 'empty' }, icon(name), h('strong', {}, title), text && h('span', {}, text));
}

/// A highlighted message. `kind` is `bad` or `warn`.
export function banner(kind, ...content) {
  return h(
    'div',
    { class: `banner ${kind}`, role: 'alert' },
    icon('warn'),
    h('div', { class: 'grow' }, content),
  );
}

/// A link to a page of the dashboard.
export function link(text, page, query = {}) {
  return h('a', { href: `#/${page}${queryString(query)}` }, text);
}

export function clientLink(id) {
  return link(mono(id), `clients/${encodeURIComponent(id)}`);
}

/// The publisher of a message. The API has no client id, and a bridge has no page as a client.
export function publisherLink(id) {
  if (!id) return hint('HTTP API');
  return id.startsWith('$integration/') ? link(mono(id), 'streams', { name: id }) : clientLink(id);
}

/// A link to a runbook or the manual. It opens a new tab, so that open forms are kept.
/// The link is relative, because a proxy may serve the node's `path` below its own.
export function documentLink(text, path) {
  return h('a', { href: `.${path}`, target: '_blank' }, text);
}

/// A list of names and values. Entries without a value are left out.
export function facts(values) {
  const entries = Object.entries(values).filter(([, value]) => value || value === 0);
  return h(
    'dl',
    { class: 'facts' },
    entries.map(([name, value]) => [h('dt', {}, name), h('dd', {}, value)]),
  );
}

/// The order that the user has chosen for a list of columns.
const orders = new WeakMap();

/// A table. Each column is [title, function from item to content, classes, function from item to
/// sort key]. On a narrow screen, a row becomes a block: `side-cell` is at its top right, and
/// `wide` cells have their own line. A part of a list is not sortable, since its first row would
/// mislead.
/** @type {(columns: any[], items: any[], options?: {isPart?: boolean, rowsMax?: number}) => HTMLElement} */
export function table(columns, items, { isPart = false, rowsMax } = {}) {
  const shown = columns.filter(Boolean);
  const order = isPart ? undefined : orders.get(columns);
  const row = (item) =>
    h(
      'tr',
      // A change that no cell shows, such as a new password, must still renew the row's buttons.
      { 'data-etag': item.etag },
      shown.map(([title, content, classes]) =>
        h('td', { class: classes, 'data-label': title }, content(item)),
      ),
    );
  const titles = shown.map(([title, , classes, key], index) => {
    const isNumber = classes?.includes('num');
    const direction = order?.key === key && order?.direction;
    const onclick = ({ currentTarget }) => {
      const isDescending = direction ? direction === 'ascending' : isNumber;
      orders.set(columns, { key, direction: isDescending ? 'descending' : 'ascending' });
      const next = table(columns, items, { rowsMax });
      currentTarget.closest('.scroll').replaceWith(next);
      next.querySelectorAll('th')[index].querySelector('button').focus();
    };
    const sorter = key && !isPart && h('button', { 'aria-label': `Sort by ${title}`, onclick }, title);
    return h('th', { class: isNumber && 'num', 'aria-sort': direction }, sorter || title);
  });
  const rows = sorted(items, order).slice(0, rowsMax).map(row);
  return h('div', { class: 'scroll' }, h('table', {}, h('thead', {}, h('tr', {}, titles)), h('tbody', {}, rows)));
}

function sorted(items, order) {
  if (!order) return items;
  const sign = order.direction === 'ascending' ? 1 : -1;
  const compare = (a, b) => (typeof a === 'number' ? a - b : a.localeCompare(b, 'en', { numeric: true }));
  return items.toSorted((a, b) => sign * compare(order.key(a), order.key(b)));
}

/// An event handler that shows a failure of `action` as a notification.
export function reporting(action) {
  return async (event) => {
    event?.preventDefault();
    try {
      await action();
    } catch (error) {
      toast(error.message, true);
    }
  };
}

/// Like `reporting`, but ignores the second click of a double click. It would repeat the action, or
/// hit the row that has moved up meanwhile.
function clicked(action) {
  const report = reporting(action);
  return (event) => event.detail > 1 || report(event);
}

export function button(label, action, kind = '') {
  return h('button', { type: 'button', class: `act ${kind}`, onclick: clicked(action) }, label);
}

export function iconButton(name, label, action, disabled = false) {
  return h(
    'button',
    {
      type: 'button',
      class: `icon ${name}`,
      title: label,
      'aria-label': label,
      disabled,
      onclick: clicked(action),
    },
    icon(name),
  );
}

export function input(name, attributes = {}) {
  return h('input', {
    type: 'text',
    name,
    spellcheck: 'false',
    autocapitalize: 'off',
    autocomplete: 'off',
    ...attributes,
  });
}

/// A drop-down list. Each option is [value, label].
export function select(name, options, chosen) {
  return h(
    'select',
    { name, 'aria-label': name },
    options.map(([value, label]) => h('option', { value, selected: value === chosen }, label)),
  );
}

/// A control with its label. `width` is `w1` to `w6`, in sixths of a form.
export function field(label, width, control, help) {
  return h('label', { class: `field ${width}` }, label, control, help && hint(help));
}

export function searchField(placeholder, value = '') {
  return h(
    'div',
    { class: 'search' },
    icon('search'),
    input('filter', { type: 'search', placeholder, 'aria-label': placeholder, value }),
  );
}

/// Buttons of which one is selected. Each option is [value, label].
export function tabs(options, chosen, choose) {
  const buttons = options.map(([value, label]) => {
    const onclick = ({ currentTarget }) => {
      for (const one of buttons) one.ariaPressed = one === currentTarget;
      choose(value);
    };
    return h('button', { type: 'button', 'aria-pressed': String(value === chosen), onclick }, label);
  });
  return h('div', { class: 'tabs' }, buttons);
}

/// A shell command with a button that copies it.
export function command(text) {
  const code = h(
    'pre',
    {},
    text.split(/( )/).map((word) => (word.startsWith('-') ? h('span', {}, word) : word)),
  );
  const copy = () => {
    // `navigator.clipboard` is missing on plain HTTP, except on localhost.
    getSelection().selectAllChildren(code);
    if (document.execCommand('copy')) toast('Copied');
  };
  return h('div', { class: 'command' }, code, iconButton('copy', 'Copy', copy));
}

let toasts;
export function toast(text, bad = false) {
  toasts ??= document.body.appendChild(h('div', { class: 'toasts', role: 'status' }));
  const one = h('div', { class: bad ? 'toast bad' : 'toast' }, text);
  toasts.append(one);
  setTimeout(() => one.remove(), bad ? 9000 : 4500);
}
