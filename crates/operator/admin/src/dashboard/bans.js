// Page of bans: client ids, users and addresses that no node accepts.

import { ask, newestOnly, upload } from './api.js';
import { dialog } from './dialog.js';
import { dateAndTime, expiry } from './format.js';
import { connectedTo, Harm } from './harm.js';
import { List, TYPING_PAUSE_MS } from './list.js';
import { mayWrite } from './live.js';
import { Seen } from './seen.js';
import { exportFile, importFile } from './transfer.js';
import {
  button,
  clientLink,
  empty,
  field,
  heading,
  iconButton,
  input,
  mono,
  prose,
  searchField,
  select,
} from './widgets.js';

const KINDS = { client: 'Client id', user: 'User', address: 'Address', fingerprint: 'Certificate fingerprint' };
/// Units of a duration, in seconds.
const UNITS = [
  [60, 'minutes'],
  [3600, 'hours'],
  [86400, 'days'],
  [0, 'permanent'],
];

export function bans(page, query) {
  const change = (action, ban) => () => action(ban).then((done) => done && list.reload());
  const list = new List({
    path: 'bans',
    controls: searchField('Client id, user or address', query.filter),
    columns: [
      ['Banned', ({ kind, value }) => (kind === 'client' ? clientLink(value) : mono(value)), 'text'],
      ['Reason', (ban) => prose(ban.reason), 'text wide'],
      ['Kind', (ban) => KINDS[ban.kind] ?? (ban.kind === 'token' ? 'Revoked token' : 'Tenant'), 'soft'],
      ['Since', (ban) => dateAndTime(ban.since_ms), 'soft'],
      ['Expires', (ban) => expiry(ban.expires_in_s), 'soft'],
      mayWrite() && [
        '',
        (ban) => [
          ban.kind !== 'token' && iconButton('edit', `Edit the ban of ${ban.value}`, change(editBan, ban)),
          iconButton('remove', `Lift the ban of ${ban.value}`, change(liftBan, ban)),
        ],
        'side-cell actions',
      ],
    ],
    nothing: (isSearch) =>
      isSearch
        ? empty('No ban matches', null, 'search')
        : empty('No bans', 'A ban keeps a faulty or stolen device out, for a time or permanently.', 'bans'),
  });
  page.append(
    heading(
      'Bans',
      'Client ids, users and addresses that no node accepts.',
      mayWrite() && button('Import', change(importBans)),
      button('Export', () => exportFile('bans')),
      mayWrite() && button('Add ban', change(addBan), 'main-act'),
    ),
    list.element,
  );
}

/// The ban of a target. `ban` is null for a new one.
export function seenBan({ kind, value }, ban, advice) {
  const lines = ({ reason, until_ms }) => [
    `Reason: ${reason}`,
    `Ends: ${until_ms ? dateAndTime(until_ms) : 'never'}`,
  ];
  async function read() {
    let after = '';
    do {
      const { items, next } = await ask('bans', { query: { filter: value, after } });
      const found = items.find((one) => one.kind === kind && one.value === value);
      if (found) return found;
      after = next;
    } while (after);
    return null;
  }
  return new Seen(ban, { read, lines, advice });
}

async function lockedOutBy({ kind, value }) {
  if (!value || kind === 'fingerprint') return { numbers: {} };
  const { count, text } = await connectedTo({ [kind]: value });
  // One client is what any ban is meant to hit.
  return { numbers: { further: count - 1 }, text };
}

/// Shows how many connected clients the id, user or address in a form has, while it is typed.
function matchCount(kind, value) {
  const [harm, newest] = [new Harm(lockedOutBy), newestOnly()];
  let timer;
  const count = async () => {
    const result = await newest(lockedOutBy({ kind: kind.value, value: value.value.trim() }));
    if (result) harm.accept(result);
  };
  count();
  kind.addEventListener('change', count);
  value.addEventListener('input', () => {
    clearTimeout(timer);
    timer = setTimeout(count, TYPING_PAUSE_MS);
  });
  return harm;
}

/// Asks for a new ban. `identity` has the values to suggest, by kind.
export function addBan(identity) {
  const kind = select('kind', Object.entries(KINDS));
  const value = input('value', { required: true, value: identity?.client });
  kind.addEventListener('change', () => {
    if (identity) value.value = identity[kind.value] ?? '';
    value.placeholder = kind.value === 'address' ? '192.0.2.7 or 192.0.2.0/24' : '';
  });
  const harm = matchCount(kind, value);
  let seen;
  return dialog({
    title: 'Add a ban',
    text: 'All matching clients are disconnected and refused. Several clients may share a user or an address.',
    content: [field('Kind', 'w6', kind), field('Value', 'w6', value), harm.element, termFields(UNITS, 3600)],
    verb: 'Ban',
    danger: true,
    async submit(values) {
      // Blanks around a pasted value are a mistake, but those of a suggested one are part of it.
      const isSuggested = values.value === identity?.[values.kind];
      const ban = { ...values, value: isSuggested ? values.value : values.value.trim() };
      await harm.check(ban);
      if (seen?.value?.kind !== ban.kind || seen.value.value !== ban.value)
        seen = seenBan(ban, null, 'Confirm again to replace that ban.');
      return seen.change((condition) => saveBan({ ...ban, replace: Boolean(seen.value) }, condition));
    },
  });
}

function editBan(ban) {
  const seen = seenBan(ban, ban);
  return dialog({
    title: `Edit the ban of ${ban.value}`,
    text: `Expires: ${expiry(ban.expires_in_s)}. A new duration counts from now.`,
    content: termFields([['keep', 'unchanged'], ...UNITS], 'keep', ban.reason),
    verb: 'Save',
    submit: (values) =>
      seen.change((condition) => {
        if (!seen.value) throw new Error('The ban is no longer in force. To renew it, add a new one.');
        const reason = values.reason === ban.reason ? seen.value.reason : values.reason;
        const save = values.unit === 'keep' ? saveReason : saveBan;
        return save({ ...seen.value, ...values, reason, replace: true }, condition);
      }),
  });
}

function termFields(units, chosen, reason) {
  const length = input('duration', { type: 'number', min: 1, max: 9999, required: true });
  const unit = select('unit', units, chosen);
  const adaptLength = () => {
    length.disabled = !Number(unit.value);
    length.value = length.disabled ? '' : length.value || '1';
  };
  unit.addEventListener('change', adaptLength);
  adaptLength();
  return [
    field('Duration', 'w3', length),
    field('Unit', 'w3', unit),
    field('Reason', 'w6', input('reason', { value: reason })),
  ];
}

/// Saves a ban as an import, since only that keeps its start and end.
async function saveReason({ kind, value, reason, since_ms, until_ms }, condition) {
  const [since, until] = [since_ms, until_ms].map((time) => time && Math.floor(time / 1000));
  const file = new Blob([JSON.stringify([{ kind, value, reason, since, until }])]);
  const { imported } = await upload('import/bans?replace=true', file, condition);
  if (!imported) throw new Error('The ban has expired. Choose a duration to renew it.');
  return 'Reason saved';
}

async function saveBan({ kind, value, reason, duration, unit, replace }, condition) {
  await ask('bans', {
    method: 'POST',
    query: { replace },
    condition,
    body: { kind, value, reason, duration_s: duration && duration * unit },
  });
  return `Banned ${value}`;
}

export function liftBan(ban) {
  const { kind, value } = ban;
  const seen = seenBan(ban, ban);
  return dialog({
    title: `Lift the ban of ${value}?`,
    text:
      kind === 'token'
        ? "The deleted tenant's old token then works again, also for a new tenant of that name."
        : 'Matching clients can connect again at once.',
    danger: kind === 'token',
    verb: 'Lift ban',
    async submit() {
      await seen.change((condition) => ask('bans', { method: 'DELETE', query: { kind, value }, condition }));
      return 'Ban lifted';
    },
  });
}

function importBans() {
  return importFile('bans', {
    text: 'Adds the bans of the file. Matching clients are disconnected.',
    example: 'kind,value,reason,duration\nclient,sensor-7,reconnect loop,1h',
  });
}
