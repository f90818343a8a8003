// The fields for the limits of a stream or group.

import { h } from './dom.js';
import { field, input, select } from './widgets.js';

/// Amounts with their labels, their units from the largest to the smallest, and the usual unit.
const AMOUNTS = [
  {
    key: 'keep_for_seconds',
    label: 'Keep for',
    help: { group: 'It can be rewound this far.', stream: 'Empty: no age limit.' },
    units: { days: 86400, hours: 3600, minutes: 60, seconds: 1 },
    usual: 'hours',
  },
  {
    key: 'bytes_max',
    label: 'Size limit',
    help: { group: 'Empty: only the disk limits it.', stream: 'Empty: only the disk limits it.' },
    units: { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, bytes: 1 },
    usual: 'MiB',
  },
];
/// The counts that only a group has.
const COUNTS = [
  { key: 'deliveries_max', label: 'Deliveries', help: 'Then it is a dead letter.', min: 3, max: 1000, empty: 20 },
  { key: 'in_flight_max', label: 'In flight', help: 'For each worker. Empty: any.', min: 0, max: 65535, empty: 0 },
];

/// The fields for a `group` or a `stream`, with the values of `present` if it exists.
export function limitFields(kind, present) {
  const amounts = AMOUNTS.map(({ key, label, help, units, usual }) => {
    const names = Object.keys(units);
    const amount = present?.[key];
    // The largest unit that gives a whole number.
    const unit = amount ? names.find((name) => amount % units[name] === 0) : usual;
    const number = input(key, { type: 'number', min: 0, step: 'any', value: amount ? amount / units[unit] : '' });
    const choice = select(`${key}_unit`, names.map((name) => [name, name]), unit);
    return field(label, 'w3', h('div', { class: 'joined' }, number, choice), help[kind]);
  });
  const counts = COUNTS.map(({ key, label, help, min, max, empty }) =>
    field(label, 'w3', input(key, { type: 'number', min, max, value: present?.[key] || empty || '' }), help),
  );
  return [amounts, kind === 'group' && counts];
}

/// The limits in a form's `values` that differ from those of `present`. An omitted one keeps its value.
export function changedLimits(values, present) {
  const changed = {};
  for (const { key, units } of AMOUNTS) {
    const amount = Math.ceil(values[key] * units[values[`${key}_unit`]]);
    if (amount !== (present?.[key] ?? 0)) changed[key] = amount;
  }
  for (const { key, empty } of COUNTS) {
    const count = Number(values[key] || empty);
    if (key in values && count !== (present?.[key] ?? empty)) changed[key] = count;
  }
  return changed;
}
