// The view of a message, wherever it is stored: its payload as text, JSON or hex, and its facts.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h, show } from './dom.js';
import { bytes, exactTime, expiry, visible } from './format.js';
import { facts, hint, mono, publisherLink, reporting, tabs } from './widgets.js';

/// Control characters other than tabs and line breaks. Browsers draw them as boxes, or not at all.
const CONTROLS = /[^\P{Cc}\t\n\r]/gu;
const PREVIEW_CHARACTERS = 200;
const PREVIEW_BYTES = 12;
/// Bytes in a line of the hex view, and in all of it.
const [LINE_BYTES, HEX_BYTES_MAX] = [16, 256 * 1024];
/// Up to 200 lines. The style sheet assumes that height for a block that is out of sight.
const BLOCK = /(?:[^\n]*\n|[^\n]+){1,200}/g;
/// A string, an empty array or object, a punctuation mark, or any other value.
const JSON_TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s[\]{},:]+/g;
/// Indentation grows with the square of the depth.
const JSON_DEPTH_MAX = 32;

/// A topic in a list, which opens its message.
export function topicButton(topic, open) {
  return h('button', { type: 'button', class: 'link', onclick: reporting(open) }, mono(topic));
}

/// The beginning of a payload, in one line.
export function preview(message) {
  if (isText(message))
    return h('span', { class: 'clip mono soft' }, visible(message.payload.slice(0, PREVIEW_CHARACTERS)));
  const all = bytesOf(message);
  const rest = all.length > PREVIEW_BYTES ? ' …' : '';
  return h('span', { class: 'clip' }, hint('hex '), mono(hex(all.subarray(0, PREVIEW_BYTES)) + rest));
}

/// Reads the complete message with `query.id` from the list at `path`.
export async function readMessage(path, query) {
  const { items, covers } = await ask(path, { query });
  if (items.length) return items[0];
  throw new Error(covers.shards < covers.of ? 'Some shards did not respond. Try again.' : 'The message is gone.');
}

export function showMessage(title, message, details) {
  return dialog({ title, content: messageView(message, details), wide: true });
}

/// `details` are the facts that only this kind of message has.
export function messageView(message, details = {}) {
  const time = (ms) => ms > 0 && exactTime(ms);
  const property = ([name, value]) => h('div', {}, hint(`${name} `), mono(value));
  const known = facts({
    Topic: mono(message.topic),
    Id: message.id !== undefined && mono(message.id),
    Publisher: publisherLink(message.publisher),
    Size: bytes(message.bytes),
    QoS: message.qos,
    Published: time(message.published_at_ms),
    Stored: time(message.stored_at_ms),
    Due: time(message.due_at_ms),
    Failed: time(message.failed_at_ms),
    Expires: expiry(message.expires_in_s),
    ...details,
    Properties: message.readable_properties?.map(property),
  });
  return h('div', { class: 'stack w6' }, payloadView(message), known);
}

/// The payload in the form that suits it best, with tabs for the other forms that it has.
function payloadView(message) {
  const json = message.encoding === 'utf8' && indented(message.payload);
  const forms = {
    JSON: json && (() => visible(json)),
    Text: message.encoding === 'utf8' && (() => visible(message.payload).replace(CONTROLS, escaped)),
    Hex: () => hexLines(bytesOf(message)),
  };
  const options = Object.keys(forms)
    .filter((name) => forms[name])
    .map((name) => [name, name]);
  const first = isText(message) ? options[0][0] : 'Hex';
  const text = h('pre', {}, blocks(forms[first]()));
  const choice = tabs(options, first, (name) => show(text, blocks(forms[name]())));
  return h('div', { class: 'stack tight' }, choice, text);
}

/// Splits a text, so that the browser lays out only the lines in sight. All would take seconds.
function blocks(text) {
  return text.match(BLOCK)?.map((lines) => h('span', { class: 'lines' }, lines));
}

function isText({ payload, encoding }) {
  return encoding === 'utf8' && payload.search(CONTROLS) < 0;
}

function escaped(character) {
  return `\\x${hex([character.charCodeAt(0)])}`;
}

function bytesOf({ payload, encoding }) {
  if (encoding === 'utf8') return new TextEncoder().encode(payload);
  return Uint8Array.from(atob(payload), (character) => character.charCodeAt(0));
}

function hex(some) {
  return Array.from(some, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/// Lines with an offset, the bytes in hex, and those that are printable in ASCII.
function hexLines(all) {
  const lines = [];
  for (let start = 0; start < Math.min(all.length, HEX_BYTES_MAX); start += LINE_BYTES) {
    const some = all.subarray(start, start + LINE_BYTES);
    const ascii = String.fromCharCode(...some).replace(/[^ -~]/g, '.');
    lines.push(`${start.toString(16).padStart(6, '0')}  ${hex(some).padEnd(3 * LINE_BYTES)} ${ascii}`);
  }
  if (all.length > HEX_BYTES_MAX) lines.push(`and ${bytes(all.length - HEX_BYTES_MAX)} more`);
  return lines.join('\n');
}

/// Indents a JSON object or array, and changes nothing but its white space. Returns null for other
/// text, and for JSON that is nested too deeply.
function indented(text) {
  if (!/^\s*[[{]/.test(text) || !isJson(text)) return null;
  const parts = [];
  let depth = 0;
  const lineBreak = () => `\n${'  '.repeat(depth)}`;
  for (const token of text.match(JSON_TOKENS)) {
    if (token === '[' || token === '{') {
      depth += 1;
      if (depth > JSON_DEPTH_MAX) return null;
      parts.push(token, lineBreak());
    } else if (token === ']' || token === '}') {
      depth -= 1;
      parts.push(lineBreak(), token);
    } else if (token === ',') parts.push(token, lineBreak());
    else parts.push(token === ':' ? ': ' : token);
  }
  return parts.join('');
}

function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}
