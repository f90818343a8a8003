// Requests to the API of the node that served this page. The token is kept in the session storage
// of this tab, and only sent in the Authorization header. Cookies are for a proxy that signs in.

import { showWarnings } from './warnings.js';

const KEY = 'flotilla.token';
const TIMEOUT_MS = 20_000;
/// Timeout of imports and exports. Hashing many passwords takes minutes.
const TRANSFER_TIMEOUT_MS = 30 * 60_000;
let changesDone = Promise.resolve();

export class Refused extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

export function token() {
  return sessionStorage.getItem(KEY) ?? '';
}

export function setToken(text) {
  if (text) sessionStorage.setItem(KEY, text);
  else sessionStorage.removeItem(KEY);
}

/// Formats query parameters with their `?`. Empty ones are left out.
export function queryString(query) {
  const given = Object.entries(query).filter(([, value]) => (value ?? '') !== '');
  return given.length ? `?${new URLSearchParams(given)}` : '';
}

/// Formats a name as a part of a path. Proxies and browsers would rewrite `%2F`, `.` and `..`.
export function pathName(name) {
  if (/^\w[\w.-]*$/.test(name)) return name;
  return `in-hex/${Array.from(new TextEncoder().encode(name), (byte) => byte.toString(16).padStart(2, '0')).join('')}`;
}

/** @typedef {RequestInit & {query?, headers?: Record<string, string>}} Options */
/** @type {(path: string, options: Options) => Promise<Response>} */
async function send(path, { query = {}, headers = {}, ...options }) {
  if (token()) headers.Authorization = `Bearer ${token()}`;
  // oauth2-proxy then answers an ended session with 401, instead of redirecting to the sign-in.
  headers.Accept = 'application/json, */*';
  const response = await fetch(`./api/v1/${path}${queryString(query)}`, {
    ...options,
    headers,
    cache: 'no-store',
    credentials: 'same-origin',
    referrerPolicy: 'no-referrer',
  }).catch((error) => {
    throw error.name === 'AbortError' ? error : new Error('The node does not respond.');
  });
  // The response to adding the first user or rule has the token that is needed from then on.
  if (response.headers.has('flotilla-token')) setToken(response.headers.get('flotilla-token'));
  return response;
}

/** @type {(path: string, options: Options) => Promise<Response>} */
async function request(path, options) {
  const isChange = (options.method ?? 'GET') !== 'GET';
  const sent = token();
  const pending = send(path, options);
  if (isChange) changesDone = Promise.allSettled([changesDone, pending]).then(() => undefined);
  const response = await pending;
  if (response.status === 401) {
    // This refusal may have overtaken the response with the token.
    await changesDone;
    if (token() !== sent) return request(path, options);
  }
  // The frame shows the warning of a read, which is the same for all.
  if (isChange) showWarnings(response);
  if (response.ok) return response;
  throw new Refused(response.status, (await errorText(response)).trim() || `status ${response.status}`);
}

/// A node never sends an error as HTML, so that is the error page of a proxy.
async function errorText(response) {
  if (!response.headers.get('content-type')?.includes('html')) return response.text();
  const problem = response.status >= 502 ? 'The node does not respond' : 'The request was refused';
  return `${problem}: the proxy answers with status ${response.status}.`;
}

/// Sends a request with an optional JSON body. Resolves to the JSON of the response, or null.
/** @type {(path: string, options?: {method?: 'GET' | 'POST' | 'PUT' | 'DELETE', query?, body?, condition?}) =>
  Promise<any>} */
export async function ask(path, { method = 'GET', query, body, condition } = {}) {
  const headers = { ...condition, ...(body !== undefined && { 'Content-Type': 'application/json' }) };
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await request(path, { method, query, headers, signal, body: JSON.stringify(body) });
  return response.headers.get('content-type')?.includes('json') ? response.json() : null;
}

/// Sends an order that only the node with this id accepts. A load balancer may choose another one.
export async function orderNode(nodeId, path, query = {}) {
  const headers = { 'Flotilla-Node': nodeId };
  await request(path, { method: 'POST', query, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
}

/// Returns a function that awaits a request. It resolves to null if a later one finished first.
export function newestOnly() {
  let [sent, answered] = [0, 0];
  return async (pending) => {
    const number = ++sent;
    const response = await pending;
    answered = Math.max(answered, number);
    return number === answered ? response : null;
  };
}

/// Passes each event of a stream to `tell`, until the stream ends or `signal` aborts it.
export async function follow(path, { query, signal }, tell) {
  const response = await request(path, { query, signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (rest + value).split('\n');
    rest = lines.pop();
    for (const line of lines) if (line.startsWith('data: ')) tell(JSON.parse(line.slice(6)));
  }
}

/// Sends the bytes of a file unchanged: the node detects their encoding.
export async function upload(path, file, condition = {}) {
  const signal = AbortSignal.timeout(TRANSFER_TIMEOUT_MS);
  const body = await file.arrayBuffer();
  return (await request(path, { method: 'POST', body, headers: { ...condition }, signal })).json();
}

export async function download(path, query) {
  return (await request(path, { query, signal: AbortSignal.timeout(TRANSFER_TIMEOUT_MS) })).blob();
}
