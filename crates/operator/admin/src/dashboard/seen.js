// Changes that rest on something the operator has seen. The cluster refuses them if that has
// changed. The dialog then shows the difference, and its next attempt rests on the new state.

import { visible, whole } from './format.js';

/// Maximum number of lines in a difference.
const LINES_MAX = 20;
const LINE_CHARACTERS_MAX = 200;

/// The lines that only `before` has, and those that only `after` has.
export function changedLines(before, after) {
  const only = (sign, lines, others) =>
    [...new Set(lines).difference(new Set(others))].map((line) => `${sign} ${line}`);
  return [...only('−', before, after), ...only('+', after, before)];
}

/// The part of a long line in which it begins to differ from the most similar one.
function excerpt(line, all) {
  if (line.length <= LINE_CHARACTERS_MAX) return line;
  const sharedWith = (other) => {
    // Both begin with their sign and a blank.
    let end = 2;
    while (end < line.length && line[end] === other[end]) end += 1;
    return end;
  };
  const others = all.slice(0, LINES_MAX).filter((other) => other[0] !== line[0]);
  const start = Math.max(0, ...others.map(sharedWith)) - LINE_CHARACTERS_MAX / 2;
  if (start <= 2) return line.slice(0, LINE_CHARACTERS_MAX);
  return `${line[0]} …${line.slice(start, start + LINE_CHARACTERS_MAX)}`;
}

/// The headers of a request that needs an object to be like `value`. Null: it must not exist.
/** @returns {Record<string, string>} */
export function conditionOf(value) {
  if (!value) return { 'If-None-Match': '*' };
  // A node of 0.7.0 sends no tags.
  return value.etag ? { 'If-Match': value.etag } : {};
}

/// Resolves to the result of a read, or to null if the object does not exist.
export function orMissing(pending) {
  return pending.catch((error) => {
    if (error.status !== 404) throw error;
    return null;
  });
}

/// An object of the API as a dialog has shown it.
export class Seen {
  #kind;

  /// `value` is null for a new object. `read` resolves to its present state or null, and `lines`
  /// describes a state. `advice` says what another attempt does, and `hidden` explains a change that
  /// the lines do not show.
  /** @param {{read: () => Promise<any>, lines: (value) => string[], advice?: string, hidden?: string}} kind */
  constructor(value, kind) {
    this.value = value;
    this.#kind = kind;
  }

  /// Fails like `change` if the object has changed, but sends nothing.
  async check() {
    const [before, present] = [this.value, await this.#kind.read()];
    if (before?.etag === present?.etag) return;
    this.value = present;
    throw new Error(`Nothing was saved: ${this.#difference(before, present)}`);
  }

  /// Makes a change. `send` gets the headers with the condition.
  async change(send) {
    try {
      return await send(conditionOf(this.value));
    } catch (error) {
      const isUpgrading = error.status === 409 && error.message.includes('conditions need version');
      if (!isUpgrading && error.status !== 412 && error.status !== 404) throw error;
      const [before, present] = [this.value, await this.#kind.read()];
      const isSame = before?.etag === present?.etag;
      // Until all nodes are upgraded, only this comparison protects the changes of others.
      if (isUpgrading && isSame) return send({});
      if (error.status === 404 && isSame) throw error;
      // The node may spell the name of a new object differently, as with a block of addresses.
      if (!before && !present) throw new Error('Nothing was saved: it exists already.', { cause: error });
      this.value = present;
      throw new Error(`Nothing was saved: ${this.#difference(before, present)}`, { cause: error });
    }
  }

  #difference(before, present) {
    if (!present) return 'it was deleted meanwhile, or has expired.';
    const { lines, hidden, advice = 'Confirm again to apply your change to this state.' } = this.#kind;
    const all = changedLines(before ? lines(before) : [], lines(present));
    const shown = all.slice(0, LINES_MAX).map((line) => visible(excerpt(line, all)));
    if (all.length > LINES_MAX) shown.push(`and ${whole(all.length - LINES_MAX)} more`);
    if (!all.length && hidden) shown.push(hidden);
    return [before ? 'it was changed meanwhile.' : 'it exists already.', ...shown, advice].join('\n');
  }
}
