// A card with a searchable list from the API. It loads further pages on request, refreshes itself,
// and keeps its search in the address of the page.

import { ask, queryString } from './api.js';
import { h, show, update } from './dom.js';
import { whole } from './format.js';
import { button, empty, prose, table } from './widgets.js';

const PAGE = 50;
export const TYPING_PAUSE_MS = 250;
const REFRESH_MS = 3000;
/// Maximum number of requests for one page. A search may return few items with each.
const REQUESTS_MAX = 50;
/// Time after which a search shows what it has found so far.
const SEARCH_MS = 4000;

/// Removes the blanks around a search, except from a branch of topics, whose name may have some.
export function trimmed(filter) {
  return filter.endsWith('/') ? filter : filter.trim();
}

export class List {
  #options;
  #rows = h('fieldset', { class: 'rows' }, h('div', { class: 'empty' }, 'Loading…'));
  #footer = h('div', { class: 'foot-note optional' });
  #timer;
  /// Number of the latest load. Responses to earlier ones are ignored.
  #generation = 0;
  #items = [];
  #next = null;
  /// Number of pages shown.
  #pages = 1;
  /// The button that had the keyboard focus when the rows were disabled.
  #focused = null;

  /// Options: `path` in the API; `controls`, whose named fields become query parameters; `columns`
  /// as for `table`; `nothing(isSearch)`, the content of an empty list; and optionally `limit`,
  /// `query` with fixed parameters, and `loaded(response, query)`. `request(fields)` may return
  /// the path and the parameters instead. A list with fixed parameters leaves the address alone.
  constructor(options) {
    this.#options = options;
    const oninput = () => {
      if (!options.query) history.replaceState(null, '', location.hash.split('?')[0] + queryString(this.#query()));
      this.#generation += 1;
      this.#pages = 1;
      this.#rows.ariaBusy = 'true';
      // "Show more" would continue the previous search.
      show(this.#footer);
      this.#reloadAfter(TYPING_PAUSE_MS);
    };
    this.form = h(
      'form',
      { class: 'toolbar optional', oninput, onsubmit: (event) => event.preventDefault() },
      options.controls,
    );
    this.element = h('section', { class: 'card' }, this.form, this.#rows, this.#footer);
    this.#load(null);
  }

  /// Loads all shown pages again after a change. Until then their buttons are disabled: a dialog
  /// would open with the state before that change.
  reload = () => {
    this.#focused ??= this.#rows.querySelector(':focus');
    this.#rows.disabled = true;
    return this.#load(null);
  };

  #enableRows() {
    this.#rows.ariaBusy = 'false';
    this.#rows.disabled = false;
    if (document.activeElement === document.body) this.#focused?.focus({ preventScroll: true });
    this.#focused = null;
  }

  #query() {
    const query = Object.fromEntries(new FormData(this.form));
    return { ...query, filter: query.filter && trimmed(query.filter) };
  }

  #reloadAfter(delay) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      if (!this.element.isConnected) return;
      if (document.hidden) this.#reloadAfter(REFRESH_MS);
      else this.#load(null);
    }, delay);
  }

  async #load(after) {
    clearTimeout(this.#timer);
    const [generation, began, query] = [++this.#generation, performance.now(), this.#query()];
    const page = await this.#fetchPages(query, after, generation).catch((error) => ({ error }));
    if (generation !== this.#generation) return;
    this.#enableRows();
    if (page.error) {
      show(this.#rows, empty('Cannot load the list', prose(page.error.message), 'warn'));
      show(this.#footer);
    } else {
      this.#items = after ? [...this.#items, ...page.items] : page.items;
      this.#next = page.next;
      if (after) this.#pages += 1;
      this.#draw(page, Object.values(query).some(Boolean));
      this.#options.loaded?.(page, query);
    }
    // Slow searches are repeated less often, so that an open page does not load the cluster.
    this.#reloadAfter(REFRESH_MS + Math.min(10 * (performance.now() - began), 60_000));
  }

  /// Fetches the page behind the cursor `after`, or without a cursor all shown pages.
  async #fetchPages(query, after, generation) {
    const items = [];
    for (let left = after ? 1 : this.#pages; ; left -= 1) {
      const page = await this.#fetchPage(query, after, generation);
      items.push(...page.items);
      after = page.next;
      if (!after || left === 1 || generation !== this.#generation) return { ...page, items };
    }
  }

  async #fetchPage(query, after, generation) {
    const { limit = PAGE, query: fixed, request } = this.#options;
    const [path, parameters] = request?.(query) ?? [this.#options.path, query];
    const deadline = performance.now() + SEARCH_MS;
    const items = [];
    for (let requests = 1; ; requests += 1) {
      const response = await ask(path, { query: { ...fixed, ...parameters, after, limit } });
      items.push(...response.items);
      after = response.next;
      const isDone = !after || items.length >= limit || requests === REQUESTS_MAX || performance.now() > deadline;
      if (isDone || generation !== this.#generation) return { ...response, items };
    }
  }

  #draw({ total, covers, more, notes = [] }, isSearch) {
    const { columns, nothing } = this.#options;
    const count = this.#items.length;
    update(this.#rows, count || this.#next ? table(columns, this.#items, { isPart: !!this.#next }) : nothing(isSearch));
    const summary = [
      count > 0 && `${whole(count)}${total > count ? ` of ${whole(total)}` : ''} shown.`,
      more && 'Narrow the search to see older ones.',
      covers?.shards < covers?.of && `Incomplete: only ${covers.shards} of ${covers.of} shards responded.`,
      ...notes,
    ]
      .filter(Boolean)
      .join(' ');
    update(
      this.#footer,
      summary && h('span', {}, prose(summary)),
      this.#next && button(count ? 'Show more' : 'Continue the search', () => this.#load(this.#next)),
    );
  }
}
