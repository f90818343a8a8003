// Instructions for connecting a first client, shown while the cluster has none.

import { ask } from './api.js';
import { h, show } from './dom.js';
import { body, card, command, documentLink, hint, link, mono } from './widgets.js';

const SCHEMES = { tcp: 'mqtt', tls: 'mqtts', ws: 'ws', wss: 'wss' };
/// Configuration keys that make a listener ask for a user name and a password.
const LOGIN_KEYS = /password_file$|\b(http|jwt)\./;

export function connectCard() {
  const content = body();
  Promise.all([loadListeners(), ask('users', { query: { limit: 1 } })]).then(
    ([listeners, users]) => show(content, instructions(listeners, users.enabled)),
    (error) => show(content, error.message),
  );
  return card('Connect a first client', documentLink('Getting started', '/docs/getting-started'), content);
}

/// The listeners of the node. Each also has its WebSocket `path`, and in `keys` the names of the
/// settings that were set for it or for all logins.
export async function loadListeners() {
  const [{ listeners }, { items }] = await Promise.all([ask('node'), ask('config')]);
  return listeners.map((listener, index) => {
    const applies = ({ section }) => section.startsWith('auth') || section.startsWith(`listeners[${index}]`);
    const settings = items.filter(
      (item) => item.origin !== 'default' && item.value !== null && applies(item),
    );
    const path = settings.find(({ key }) => key === 'path')?.value.slice(1, -1) ?? '/mqtt';
    return { ...listener, path, keys: settings.map(({ section, key }) => `${section}.${key}`) };
  });
}

/// Host and port of a listener. For all interfaces, the host is that of this page.
function endpoint({ address }) {
  const [, host, port] = address.match(/(.*):(\d+)$/);
  return { host: ['0.0.0.0', '[::]'].includes(host) ? location.hostname : host, port };
}

export function listenerUrl(listener, host = endpoint(listener).host) {
  const path = listener.protocol.startsWith('ws') ? listener.path : '';
  return `${SCHEMES[listener.protocol]}://${host}:${endpoint(listener).port}${path}`;
}

/// The address at which this page can reach a WebSocket listener. With HTTPS, browsers permit `ws:`
/// only to their own machine. Then a proxy has to pass on `mqtt` beside the page.
export function browserUrl(listener) {
  const { protocol, hostname, host, pathname } = location;
  const isBlocked = protocol === 'https:' && !/^(localhost$|127\.|\[::1\])/.test(hostname);
  if (listener.protocol === 'ws' && isBlocked) return new URL('mqtt', `wss://${host}${pathname}`).href;
  return listenerUrl(listener, hostname);
}

/// Options of `flotilla pub` and `flotilla sub` for the simplest listener.
function clientOptions(listeners, hasUsers) {
  const [listener] = Object.keys(SCHEMES).flatMap((protocol) =>
    listeners.filter((one) => one.protocol === protocol),
  );
  const { host, port } = endpoint(listener);
  const options = [
    listener.protocol.startsWith('ws')
      ? `-h '${listenerUrl(listener)}'`
      : `-h ${host.replace(/[[\]]/g, '')} -p ${port}`,
  ];
  if (['tls', 'wss'].includes(listener.protocol)) options.push('--cafile CA_FILE');
  if (listener.keys.some((key) => key.endsWith('.client_ca')))
    options.push('--cert CERT_FILE --key KEY_FILE');
  if (hasUsers || listener.keys.some((key) => LOGIN_KEYS.test(key))) options.push('-u USER -P PASSWORD');
  return options.join(' ');
}

function instructions(listeners, hasUsers) {
  const options = clientOptions(listeners, hasUsers);
  const step = (title, ...content) =>
    h('div', { class: 'stack tight' }, h('span', { class: 'soft' }, title), content);
  const address = (listener) =>
    h(
      'div',
      {},
      mono(listenerUrl(listener)),
      /^(127\.|\[::1\])/.test(listener.address) && hint(' local clients only'),
    );
  const hasWebSocket = listeners.some((listener) => listener.protocol.startsWith('ws'));
  return h(
    'div',
    { class: 'two' },
    h(
      'div',
      { class: 'stack' },
      step('Subscribe in one terminal:', command(`flotilla sub ${options} -t 'hello/#'`)),
      step('Publish in another:', command(`flotilla pub ${options} -t hello/world -m hi`)),
    ),
    h(
      'div',
      { class: 'stack' },
      step('Addresses for any MQTT client:', listeners.map(address)),
      h(
        'div',
        { class: 'stack tight' },
        hasWebSocket && link('Try it in this browser', 'console'),
        link('Find out why a client was refused', 'refusals'),
      ),
    ),
  );
}
