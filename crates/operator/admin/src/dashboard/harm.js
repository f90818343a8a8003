// Says in a dialog how many clients a change locks out, and how many messages it deletes.

import { ask, pathName } from './api.js';
import { h, show } from './dom.js';
import { counted, span, whole } from './format.js';
import { orMissing } from './seen.js';

const CLIENTS_MAX = 1000;

/// The part of a dialog that says what a change harms. `count` resolves to that `text`, and to the
/// `numbers` in it. The change must not begin before `check` has passed.
export class Harm {
  #count;
  #confirmed = {};
  #text = h('div', { class: 'harm soft optional' });
  #waiver = h('input', { type: 'checkbox', name: 'growing' });
  element = h('div', { class: 'stack tight w6 optional' });

  /** @param {(values?: any) => Promise<{numbers: Record<string, number>, text?: any}>} count */
  constructor(count) {
    this.#count = count;
  }

  /// Counts for a dialog that is about to open.
  static async shown(count) {
    const harm = new Harm(count);
    harm.accept(await count());
    return harm;
  }

  /// Counts again, and resolves to the result. If a number has grown, shows it and fails.
  /** @returns {Promise<any>} */
  async check(values) {
    const now = await this.#count(values);
    const hasGrown = Object.entries(now.numbers).some(([name, number]) => number > (this.#confirmed[name] ?? 0));
    if (!hasGrown || this.#waiver.checked) return now;
    const wasShown = this.#text.hasChildNodes();
    this.accept(now);
    if (!wasShown) throw new Error('Nothing was saved yet. Confirm the warning to go on.');
    // Under steady traffic, no number would ever hold until the click.
    this.element.append(h('label', { class: 'check' }, this.#waiver, 'Go on even if the numbers grow further'));
    // The waiver is for the traffic, and not for other input.
    this.element.closest('form').oninput = ({ target }) => {
      if (target instanceof Node && !this.element.contains(target)) this.#waiver.checked = false;
    };
    throw new Error('Nothing was changed: this affects more than you have confirmed. Check it, and confirm again.');
  }

  /// Shows a count. The next confirmation covers it.
  accept({ numbers, text = null }) {
    this.#confirmed = numbers;
    show(this.#text, text);
    show(this.element, text && this.#text);
  }
}

/// The sentence to add if a count of this stream or group may be too low.
export function uncounted({ is_complete }) {
  return is_complete ? '' : ' Some partitions did not respond: it also deletes an unknown number of their messages.';
}

/// The numbers for the deletion of a stream or group. A partition that falls silent counts as growth.
export function storedIn({ messages, backlog, dead_letters, is_complete }) {
  return { messages, backlog, dead_letters, unknown: Number(!is_complete) };
}

async function connectionOf(client) {
  const found = await orMissing(ask(`clients/${pathName(client)}`));
  return { items: found?.session.connected ? [found] : [], next: null };
}

function connectionsOf(query) {
  return ask('clients', { query: { ...query, connected: true, limit: CLIENTS_MAX } });
}

/// Counts the connected clients of a `client` id, a `user` or an `address`.
/** @param {{client?: string, user?: string, address?: string}} target */
export async function connectedTo({ client, ...query }) {
  try {
    const { items, next } = await (client ? connectionOf(client) : connectionsOf(query));
    return { count: items.length, text: `Connected now: ${next ? 'at least ' : ''}${counted(items.length, 'client')}.` };
  } catch {
    return { count: 0, text: 'The number of connected clients is unknown.' };
  }
}

/// Like `connectedTo`, but resolves to the sentence alone.
export async function connectedNow(target) {
  return (await connectedTo(target)).text;
}

/// Counts what new limits delete of a stream or group.
/** @type {(one, limits) => {numbers: Record<string, number>, text: string}} */
export function lossByLimits(one, { bytes_max = 0, keep_for_seconds = one.keep_for_seconds }) {
  const stored = one.messages + one.dead_letters;
  const bySize = bytes_max > 0 && one.bytes > bytes_max ? Math.ceil(stored * (1 - bytes_max / one.bytes)) : 0;
  // Unfinished messages go last.
  const unfinished = Math.max(bySize + one.backlog - stored, 0);
  const isShorter =
    one.kind === 'group'
      ? keep_for_seconds < one.keep_for_seconds
      : keep_for_seconds > 0 && keep_for_seconds < Math.min(one.oldest_age_seconds, one.keep_for_seconds || Infinity);
  const byAge = isShorter ? one.messages - one.backlog : 0;
  const isLower = (next, present) => next > 0 && next < (present || Infinity);
  const mayDelete = isShorter || isLower(bytes_max, one.bytes_max) || isLower(keep_for_seconds, one.keep_for_seconds);
  const unknown = Number(!one.is_complete && mayDelete);
  const sentences = [
    bySize > 0 && `This size deletes about ${whole(bySize)} of ${counted(stored, 'message')}.`,
    bySize > 0 && one.kind === 'group' && `Unfinished among them: ${whole(unfinished)}.`,
    byAge > 0 && `This deletes up to ${counted(byAge, 'message')}: those older than ${span(keep_for_seconds)}.`,
    unknown > 0 && 'Some partitions did not respond: an unknown number of their messages may be deleted.',
  ];
  return { numbers: { bySize, unfinished, byAge, unknown }, text: sentences.filter(Boolean).join(' ') };
}
