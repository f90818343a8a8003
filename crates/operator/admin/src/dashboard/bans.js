// Page of bans: client ids, users and addresses that no node accepts.

import { ask, upload } from './api.js';
import { dialog } from './dialog.js';
import { dateAndTime, expiry } from './format.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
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
      ['Reason', (ban) => ban.reason, 'text wide'],
      ['Kind', (ban) => KINDS[ban.kind] ?? 'Tenant', 'soft'],
      ['Since', (ban) => dateAndTime(ban.since_ms), 'soft'],
      ['Expires', (ban) => expiry(ban.expires_in_s), 'soft'],
      mayWrite() && [
        '',
        (ban) => [
          iconButton('edit', `Edit the ban of ${ban.value}`, change(editBan, ban)),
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

/// Asks for a new ban. `identity` has the values to suggest, by kind.
export function addBan(identity) {
  const kind = select('kind', Object.entries(KINDS));
  const value = input('value', { required: true, value: identity?.client });
  kind.addEventListener('change', () => {
    if (identity) value.value = identity[kind.value] ?? '';
    value.placeholder = kind.value === 'address' ? '192.0.2.7 or 192.0.2.0/24' : '';
  });
  return dialog({
    title: 'Add a ban',
    text: 'All matching clients are disconnected and refused. Several clients may share a user or an address.',
    content: [field('Kind', 'w6', kind), field('Value', 'w6', value), termFields(UNITS, 3600)],
    verb: 'Ban',
    danger: true,
    submit(values) {
      // Blanks around a pasted value are a mistake, but those of a suggested one are part of it.
      const isSuggested = values.value === identity?.[values.kind];
      return saveBan({ ...values, value: isSuggested ? values.value : values.value.trim() });
    },
  });
}

function editBan(ban) {
  return dialog({
    title: `Edit the ban of ${ban.value}`,
    text: `Expires: ${expiry(ban.expires_in_s)}. A new duration counts from now.`,
    content: termFields([['keep', 'unchanged'], ...UNITS], 'keep', ban.reason),
    verb: 'Save',
    submit: (values) => (values.unit === 'keep' ? saveReason : saveBan)({ ...ban, ...values, replace: true }),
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
async function saveReason({ kind, value, reason, since_ms, until_ms }) {
  const [since, until] = [since_ms, until_ms].map((time) => time && Math.floor(time / 1000));
  const file = new Blob([JSON.stringify([{ kind, value, reason, since, until }])]);
  const { imported } = await upload('import/bans?replace=true', file);
  if (!imported) throw new Error('The ban has expired. Choose a duration to renew it.');
  return 'Reason saved';
}

async function saveBan({ kind, value, reason, duration, unit, replace }) {
  await ask('bans', {
    method: 'POST',
    query: { replace },
    body: { kind, value, reason, duration_s: duration && duration * unit },
  });
  return `Banned ${value}`;
}

export function liftBan({ kind, value }) {
  return dialog({
    title: `Lift the ban of ${value}?`,
    text: 'Matching clients can connect again at once.',
    verb: 'Lift ban',
    submit: () => ask('bans', { method: 'DELETE', query: { kind, value } }).then(() => 'Ban lifted'),
  });
}

function importBans() {
  return importFile('bans', {
    text: 'Adds the bans of the file. Matching clients are disconnected.',
    example: 'kind,value,reason,duration\nclient,sensor-7,reconnect loop,1h',
  });
}
