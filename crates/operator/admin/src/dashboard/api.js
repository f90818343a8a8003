// Requests to the API of the node that served this page. The token is kept in the session storage
// of this tab, and only sent in the Authorization header. Cookies are for a proxy that signs in.

import { showWarnings } from './warnings.js';

const KEY = 'flotilla.token';
const TIMEOUT_MS = 20_000;
/// Timeout of imports and exports. Hashing many passwords takes minutes.
const TRANSFER_TIMEOUT_MS = 30 * 60_000;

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

/** @type {(path: string, options: RequestInit & {query?, headers?: Record<string, string>}) => Promise<Response>} */
async function request(path, { query = {}, headers = {}, ...options }) {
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
  // The frame shows the warning of a read, which is the same for all.
  if ((options.method ?? 'GET') !== 'GET') showWarnings(response);
  if (response.ok) return response;
  throw new Refused(response.status, (await response.text()).trim() || `status ${response.status}`);
}

/// Sends a request with an optional JSON body. Resolves to the JSON of the response, or null.
/** @type {(path: string, options?: {method?: 'GET' | 'POST' | 'PUT' | 'DELETE', query?, body?}) => Promise<any>} */
export async function ask(path, { method = 'GET', query, body } = {}) {
  const headers = body === undefined ? {} : { 'Content-Type': 'application/json' };
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await request(path, { method, query, headers, signal, body: JSON.stringify(body) });
  return response.headers.get('content-type')?.includes('json') ? response.json() : null;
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
export async function upload(path, file) {
  const signal = AbortSignal.timeout(TRANSFER_TIMEOUT_MS);
  return (await request(path, { method: 'POST', body: await file.arrayBuffer(), signal })).json();
}

export async function download(path, query) {
  return (await request(path, { query, signal: AbortSignal.timeout(TRANSFER_TIMEOUT_MS) })).blob();
}
