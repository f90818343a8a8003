// Application frame: navigation, and login with a token.

import { ask, setToken, token } from './api.js';
import { bans } from './bans.js';
import { clients } from './clients.js';
import { tryout } from './console.js';
import { h, icon, show, update } from './dom.js';
import { clock, counted } from './format.js';
import { groups } from './groups.js';
import { integrations } from './integrations.js';
import { isOperator, live, mayWrite, nodeLink, onLive, start, stop } from './live.js';
import { node } from './node.js';
import { overview } from './overview.js';
import { refusals } from './refusals.js';
import { retained } from './retained.js';
import { routes } from './routes.js';
import { rules } from './rules.js';
import { settings } from './settings.js';
import { streams } from './streams.js';
import { themeSwitch } from './theme.js';
import { timers } from './timers.js';
import { tenants } from './tenants.js';
import { top } from './top.js';
import { users } from './users.js';
import { banner, documentLink, hint, input, prose } from './widgets.js';

/// The pages by section, each with its address, label and function. The function gets an element to
/// fill, the query, and the rest of the address. It may return a function that cleans up.
/** @typedef {[string, string, (page: HTMLElement, query: any, rest: string) => Function | void]} Page */
/** @type {Record<string, Page[]>} */
const SECTIONS = {
  Monitor: [
    ['overview', 'Overview', overview],
    ['clients', 'Clients', clients],
    ['refusals', 'Refusals', refusals],
    ['routes', 'Topics', routes],
    ['top', 'Traffic', top],
    ['streams', 'Streams', streams],
    ['integrations', 'Integrations', integrations],
    ['retained', 'Retained', retained],
    ['timers', 'Timers', timers],
  ],
  Access: [
    ['tenants', 'Tenants', tenants],
    ['users', 'Users', users],
    ['groups', 'User groups', groups],
    ['rules', 'Rules', rules],
    ['bans', 'Bans', bans],
  ],
  Tools: [
    ['console', 'Try it', tryout],
    ['node', 'Node', node],
    ['settings', 'Compare nodes', settings],
  ],
};
/// The pages for a role that is bound to a tenant.
const TENANT_PAGES = ['clients', 'refusals', 'routes', 'streams', 'retained', 'timers', 'tenants', 'users'];
const SIGN_IN_ENDED = 'Your sign-in has ended, or this node now requires one. Reload the page, or enter a token.';
const app = document.getElementById('app');
let cleanUp = null;

/// The sections with the pages that the caller may see.
function sections() {
  const isOpen = (/** @type {Page} */ [name]) => isOperator() || TENANT_PAGES.includes(name);
  /** @type {[string, Page[]][]} */
  const all = Object.entries(SECTIONS).map(([title, pages]) => [title, pages.filter(isOpen)]);
  return all.filter(([, pages]) => pages.length > 0);
}

function brand() {
  return h('div', { class: 'brand' }, h('img', { src: './dashboard/icon.svg', alt: '' }), 'Flotilla');
}

function leavePage() {
  cleanUp?.();
  cleanUp = null;
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
}

function login(reason) {
  stop();
  leavePage();
  const field = input('token', { type: 'password', placeholder: 'Token', 'aria-label': 'Token' });
  const onsubmit = (event) => {
    event.preventDefault();
    setToken(field.value.trim());
    open();
  };
  const text =
    'This node requires an API token: one of `admin.read_tokens` or `admin.write_tokens`. If it has none, ' +
    'open the link that `flotilla ctl dashboard` prints. The token is only stored in this tab.';
  show(
    app,
    h(
      'div',
      { class: 'gate' },
      h(
        'form',
        { class: 'dialog stack', onsubmit },
        brand(),
        h('p', { class: 'soft' }, prose(text)),
        field,
        reason && banner('bad', prose(reason)),
        h('button', { class: 'act main-act' }, 'Open the dashboard'),
      ),
    ),
  );
  field.focus();
}

/// Reloads the page, which also ends the connection of the MQTT console and clears its password.
function logout() {
  setToken('');
  location.reload();
}

/// Requests the role of the caller. Then shows the pages, or the login if a token is required.
async function open() {
  if (/[^ -~]/.test(token())) return login('The token has an invalid character, such as a curly quote. Copy it again.');
  try {
    live.access = await ask('access');
  } catch (error) {
    // The refusal may concern a JWT that a proxy has added, so its reason is shown.
    const reason = error.message.startsWith('a token is required') ? null : error.message;
    return login(error.status === 401 && token() && reason?.includes('not know') ? 'Unknown token.' : reason);
  }
  if (live.access.role === 'publish') return login('This token may only publish. Use a read or write token.');
  stop();
  frame();
  await start();
  return route();
}

function navigation(alarmCount) {
  const entry = (/** @type {Page} */ [name, label]) =>
    h('a', { href: `#/${name}`, 'data-page': name }, icon(name), label, name === 'overview' && alarmCount);
  const entries = sections().map(([title, pages]) => [h('h3', {}, title), pages.map(entry)]);
  // Narrow screens show the first pages, and this button for the others.
  const more = h('button', { type: 'button', 'aria-expanded': 'false' }, icon('more'), 'More');
  const onclick = ({ target }) => {
    more.ariaExpanded = String(more.contains(target) && more.ariaExpanded === 'false');
  };
  return h(
    'nav',
    { class: 'nav', 'aria-label': 'Pages', onclick },
    more,
    entries,
    documentLink([icon('manual'), 'Manual'], '/docs'),
  );
}

function frame() {
  const identity = h('div', { class: 'who small' });
  const alarmCount = h('span', { class: 'count optional' });
  const outage = h('div', { class: 'page outage optional' });
  const forget = token() && h('button', { class: 'link small', onclick: logout }, 'Log out');
  const foot = h('div', { class: 'foot' }, identity, h('div', { class: 'row' }, themeSwitch, forget));
  show(
    app,
    h(
      'div',
      { class: 'frame' },
      h('aside', { class: 'side' }, brand(), navigation(alarmCount), foot),
      h('main', { class: 'main' }, outage, h('div', { class: 'page', id: 'page' })),
    ),
  );
  const opened = live.access;
  onLive(({ overview: seen, error }) => {
    // The pages and their buttons depend on the role, which a reload of the node may change.
    if (live.access.role !== opened.role || live.access.tenant !== opened.tenant) return open();
    if (error?.status === 401) return login(token() ? 'The token is no longer valid.' : SIGN_IN_ENDED);
    const doubt = error ? `${error.message}${seen ? ` Last update: ${clock(live.receivedAt)}.` : ''}` : seen?.last_known;
    update(outage, doubt && outageBanner(doubt, seen));
    app.classList.toggle('last-known', !!doubt);
    const { name, tenant } = live.access;
    update(
      identity,
      h('strong', { class: 'clip' }, tenant ?? seen?.node.name),
      seen && hint(`Flotilla ${seen.node.version}`),
      name && h('span', { class: 'clip soft' }, name),
      hint(mayWrite() ? 'full access' : 'read-only access'),
    );
    if (!seen) return undefined;
    alarmCount.title = counted(seen.alarms.length, 'alarm');
    return update(alarmCount, seen.alarms.length || null);
  });
}

/// Reports that the data is stale, with links to the other nodes.
function outageBanner(text, seen) {
  const others = seen?.nodes.filter((one) => one.dashboard_url && one.node_id !== seen.node.node_id) ?? [];
  return banner(
    'bad',
    text,
    others.length > 0 &&
      h(
        'div',
        { class: 'row' },
        'Continue on',
        others.map((one) => nodeLink(one.node_id, location.hash.slice(2))),
      ),
  );
}

/// Decodes a part of the address. Typed addresses may contain a bare `%`.
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function route() {
  const target = document.getElementById('page');
  if (!target) return;
  const [, name, rest, query] = location.hash.match(/^#?\/?([^/?]*)\/?([^?]*)(.*)/);
  const pages = sections().flatMap(([, some]) => some);
  const [page, label, build] = pages.find(([known]) => known === name) ?? pages[0];
  for (const link of document.querySelectorAll('.nav a'))
    link.ariaCurrent = link.getAttribute('data-page') === page ? 'page' : null;
  document.title = `${label} · Flotilla`;
  leavePage();
  target.replaceChildren();
  cleanUp = build(target, Object.fromEntries(new URLSearchParams(query)), decoded(rest));
  window.scrollTo(0, 0);
}

/// Moves the token of a link from the address to the tab's storage. Returns whether it is new.
function takeToken() {
  const [, given, page] = location.hash.match(/^#token=([\w-]+)(.*)/) ?? [];
  if (!given) return false;
  history.replaceState(null, '', `#${page}`);
  const isNew = given !== token();
  setToken(given);
  return isNew;
}

window.addEventListener('hashchange', () => (takeToken() ? open() : route()));
takeToken();
open();
