// Import and export of users, rules and bans as CSV or JSON files.

import { download, queryString, upload } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { bytes, whole } from './format.js';
import { documentLink, field, input, select } from './widgets.js';

const FILE_BYTES_MAX = 8 * 1024 * 1024;
/// Time for the browser to save a file before its memory is released.
const SAVE_MS = 60_000;

/// Asks for a file of `users`, `rules` or `bans`, and imports it. `guard` gets the function that
/// sends the file, and returns further content and a `change` that makes the request.
/** @type {(kind: string, options: {text, example: string, warning?, guard?, onfile?}) => Promise<boolean>} */
export function importFile(kind, { text, example, warning, guard, onfile }) {
  const send = async (path, { file, skip_columns }, condition) => {
    if (!file.name) throw new Error('Choose a file.');
    if (file.size > FILE_BYTES_MAX)
      throw new Error(
        `${file.name} is larger than ${bytes(FILE_BYTES_MAX)}: use \`flotilla ctl ${kind} import\`.`,
      );
    return upload(path + queryString({ skip_columns }), file, condition).catch((error) => {
      error.message = `${file.name}: ${error.message.replace('--skip-columns', '“Skip columns”')}`;
      throw error;
    });
  };
  const onchange = ({ target }) => target.files[0] && onfile?.(target.files[0]);
  const guarded = guard?.(send);
  return dialog({
    title: `Import ${kind}`,
    text,
    content: [
      field('CSV or JSON file', 'w6', input('file', { type: 'file', required: true, onchange })),
      field('Skip columns', 'w6', input('skip_columns'), 'Names of extra columns, separated by commas.'),
      h(
        'div',
        { class: 'field w6' },
        h('span', {}, 'Example, see ', documentLink('all formats', '/docs/users#import-and-export')),
        h('pre', {}, example),
      ),
      warning,
      guarded?.content,
    ],
    verb: 'Import',
    wide: Boolean(guard),
    async submit(values) {
      const request = (condition) => send(`import/${kind}`, values, condition);
      const { imported } = await (guarded ? guarded.change(request) : request());
      return `Imported ${kind}: ${whole(imported)}`;
    },
  });
}

export function exportFile(kind, text) {
  return dialog({
    title: `Export all ${kind}`,
    text,
    content: field(
      'Format',
      'w6',
      select('format', [
        ['csv', 'CSV'],
        ['json', 'JSON'],
      ]),
    ),
    verb: 'Download',
    async submit({ format }) {
      const href = URL.createObjectURL(await download(`export/${kind}`, { format }));
      h('a', { href, download: `flotilla-${kind}.${format}` }).click();
      setTimeout(() => URL.revokeObjectURL(href), SAVE_MS);
    },
  });
}
