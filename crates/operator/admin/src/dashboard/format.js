// Formats of numbers, sizes and times.

/// Formats 1234567 as 1.23 M.
export function short(number) {
  if (number === null || number === undefined || Number.isNaN(number)) return '–';
  const size = Math.abs(number);
  if (size < 1000) return Number.isInteger(number) ? String(number) : number.toFixed(size < 10 ? 1 : 0);
  for (const [sign, limit] of Object.entries({ T: 1e12, G: 1e9, M: 1e6, k: 1e3 })) {
    if (size >= limit) {
      const value = number / limit;
      return `${Number(value.toFixed(value < 10 ? 2 : value < 100 ? 1 : 0))} ${sign}`;
    }
  }
  return String(number);
}

export function whole(number) {
  return number === null || number === undefined
    ? '–'
    : number.toLocaleString('en-US').replaceAll(',', '\u202f');
}

export function bytes(number) {
  if (number === null || number === undefined) return '–';
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  while (number >= 1024 && unit < units.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${unit === 0 || number >= 100 ? Math.round(number) : Number(number.toFixed(1))} ${units[unit]}`;
}

export function span(seconds) {
  if (seconds === null || seconds === undefined) return '–';
  /** @type {[number, string][]} */
  const parts = [
    [86400, 'd'],
    [3600, 'h'],
    [60, 'min'],
    [1, 's'],
  ];
  const first = parts.findIndex(([size]) => seconds >= size);
  if (first < 0) return '0 s';
  const count = Math.floor(seconds / parts[first][0]);
  const rest =
    parts[first + 1] && first < 2 ? Math.floor((seconds % parts[first][0]) / parts[first + 1][0]) : 0;
  return rest ? `${count} ${parts[first][1]} ${rest} ${parts[first + 1][1]}` : `${count} ${parts[first][1]}`;
}

/// Formats a number with its noun: 1 client, 2 clients.
export function counted(number, noun) {
  return `${whole(number)} ${noun}${number === 1 ? '' : 's'}`;
}

/// The local time of day, for milliseconds since 1970.
export function clock(time) {
  return new Date(time).toLocaleTimeString('en-GB');
}

export function dateAndTime(time) {
  return new Date(time).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'short' });
}

/// Like `dateAndTime`, with seconds.
export function exactTime(time) {
  return new Date(time).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' });
}

export function expiry(seconds) {
  return seconds === null ? 'never' : `in ${span(seconds)}`;
}

export function reasonCode(code) {
  return `0x${code.toString(16).toUpperCase().padStart(2, '0')}`;
}

/// Escapes the characters that are invisible or reorder text, such as a byte order mark.
export function visible(text) {
  return text.replace(/[\p{Cf}\p{Zl}\p{Zp}]/gu, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);
}
