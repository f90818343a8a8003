// Says in a dialog how many clients a change locks out, and how many messages it deletes.

import { ask } from './api.js';
import { counted, span, whole } from './format.js';

const CLIENTS_MAX = 1000;

/// Resolves to a sentence with the number of connected clients of a `user` or an `address`.
export function connectedNow(query) {
  return ask('clients', { query: { ...query, connected: true, limit: CLIENTS_MAX } }).then(
    ({ items, next }) => `Connected now: ${next ? 'at least ' : ''}${counted(items.length, 'client')}.`,
    () => 'The number of connected clients is unknown.',
  );
}

/// Describes what new limits delete of a stream or group. False if they delete nothing.
/** @type {(one, limits) => string | false} */
export function lossByLimits(one, { bytes_max = 0, keep_for_seconds = one.keep_for_seconds }) {
  const stored = one.messages + one.dead_letters;
  if (bytes_max > 0 && one.bytes > bytes_max) {
    const deleted = Math.ceil(stored * (1 - bytes_max / one.bytes));
    // Unfinished messages go last.
    const unfinished = Math.max(deleted + one.backlog - stored, 0);
    const ofBacklog = one.kind === 'group' ? ` Unfinished among them: ${whole(unfinished)}.` : '';
    return `This size deletes about ${whole(deleted)} of ${counted(stored, 'message')}.${ofBacklog}`;
  }
  const finished = one.messages - one.backlog;
  const isShorter =
    one.kind === 'group'
      ? keep_for_seconds < one.keep_for_seconds
      : keep_for_seconds > 0 && keep_for_seconds < Math.min(one.oldest_age_seconds, one.keep_for_seconds || Infinity);
  return (
    isShorter &&
    finished > 0 &&
    `This deletes up to ${counted(finished, 'message')}: those older than ${span(keep_for_seconds)}.`
  );
}
