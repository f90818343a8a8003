// The search in stored messages and dead letters: its fields, and the request that they make.

import { h } from './dom.js';
import { field, input } from './widgets.js';

/// Options for a `List` of the stream `name`. `title` is shown above the fields.
export function searchOptions(path, name, ...title) {
  const publisher = new URLSearchParams(location.hash.split('?')[1]).get('publisher');
  const time = (key) => input(key, { type: 'datetime-local' });
  const fields = h(
    'div',
    { class: 'conditions' },
    field('Topic', '', input('topic', { type: 'search', placeholder: 'A filter, such as site/7/#' })),
    field('Publisher', '', input('publisher', { type: 'search', placeholder: 'A client id', value: publisher })),
    field('Stored since', '', time('since')),
    field('Stored before', '', time('until')),
  );
  const utc = (local) => local && new Date(local).toISOString();
  return {
    query: { name },
    controls: [title, fields],
    request: ({ topic, publisher: id, since, until }) => [
      path,
      { topic: topic.trim(), publisher: id, since: utc(since), until: utc(until) },
    ],
  };
}
