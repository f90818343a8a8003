// Helpers for elements. Strings are always inserted as text, never as HTML, so that
// data from clients cannot inject markup.

const SVG = 'http://www.w3.org/2000/svg';

/** @typedef {HTMLElementTagNameMap} Elements */
/** @type {<Tag extends keyof Elements>(tag: Tag, attributes?: object, ...children: any[]) => Elements[Tag]} */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

export function s(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (name === 'style') Object.assign(element.style, value);
    else if (name === 'value') element.value = value;
    else if (name === 'checked') element.checked = value;
    else element.setAttribute(name, value === true ? '' : String(value));
  }
  element.append(...present(children));
  return element;
}

/// Replaces the content of an element.
export function show(element, ...children) {
  element.replaceChildren(...present(children));
}

/// Like `show`, for periodic updates: leaves unchanged content alone, so that selected text stays
/// selected, and keeps the keyboard focus.
export function update(element, ...children) {
  const next = fill(element.cloneNode(), {}, children);
  if (next.isEqualNode(element)) return;
  const focused = element.contains(document.activeElement) && document.activeElement;
  patchChildren(element, next);
  if (focused && !focused.isConnected)
    [...element.querySelectorAll('a, button')]
      .find((one) => one.isEqualNode(focused))
      ?.focus({ preventScroll: true });
}

/// Replaces the children that differ. Buttons are always replaced: their handlers may hold old data.
function patchChildren(element, next) {
  const [current, wanted] = [[...element.childNodes], [...next.childNodes]];
  for (const surplus of current.slice(wanted.length)) surplus.remove();
  wanted.forEach((child, index) => {
    const old = current[index];
    if (!old) element.append(child);
    else if (old.nodeName !== 'BUTTON' && old.cloneNode().isEqualNode(child.cloneNode()))
      patchChildren(old, child);
    else old.replaceWith(child);
  });
}

function present(children) {
  return children.flat(Infinity).filter((child) => child || child === 0);
}

const ICONS = {
  overview: 'M3 13h6V4H3zM3 20h6v-4H3zM12 20h9v-9h-9zM12 4v4h9V4z',
  clients: 'M9 3h6a2 2 0 0 1 2 2v14a2 2 0 0 1-2 2H9a2 2 0 0 1-2-2V5a2 2 0 0 1 2-2zM11 17.5h2',
  routes: 'M6 4v9a4 4 0 0 0 4 4h8M14 13l4 4-4 4M6 8h12M15 5l3 3-3 3',
  retained: 'M4 7l2-3h12l2 3v12a1 1 0 0 1-1 1H5a1 1 0 0 1-1-1zM4 8h16M10 12h4',
  tenants: 'M4 20V5h9v15M13 10h7v10M3 20h18M7.5 9h2M7.5 13h2M16 14h1',
  top: 'M4 6h16M4 12h10M4 18h5',
  settings: 'M4 5h6v14H4zM14 5h6v14h-6zM6.5 9h1M6.5 13h1M16.5 9h1',
  timers: 'M12 6a7.5 7.5 0 1 0 0 15 7.5 7.5 0 0 0 0-15zM12 10v3.5l2.5 1.5M9.5 3h5',
  streams: 'M3 7c3-3 6 3 9 0s6 3 9 0M3 12c3-3 6 3 9 0s6 3 9 0M3 17c3-3 6 3 9 0s6 3 9 0',
  integrations: 'M9 3v5M15 3v5M6 8h12v3a6 6 0 0 1-12 0zM12 17v4',
  console: 'M4 5h16v14H4zM8 10l3 2.5L8 15M13 15h4',
  node: 'M4 5h16v6H4zM4 13h16v6H4zM7.5 8h.01M7.5 16h.01M11 8h5M11 16h5',
  search: 'M10.5 4a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM15.5 15.5L20 20',
  sun: 'M12 8a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM12 2.5v2M12 19.5v2M2.5 12h2M19.5 12h2M5.3 5.3l1.4 1.4M17.3 17.3l1.4 1.4M5.3 18.7l1.4-1.4M17.3 6.7l1.4-1.4',
  moon: 'M20 14.5A8.5 8.5 0 0 1 9.5 4a8.5 8.5 0 1 0 10.5 10.5z',
  auto: 'M4 5h16v11H4zM9 20h6M12 16v4',
  warn: 'M12 4l9 16H3zM12 10v4.5M12 17.2v.01',
  check: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM8 12.3l2.8 2.7L16 9.5',
  inbox: 'M4 13l3-8h10l3 8v6H4zM4 13h5l1 2.5h4l1-2.5h5',
  refusals: 'M12 3l7.5 3v5.5c0 4.5-3 8-7.5 9.5-4.5-1.5-7.5-5-7.5-9.5V6zM9.5 9.5l5 5M14.5 9.5l-5 5',
  users: 'M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM5 20c.5-3.5 3-5 7-5s6.5 1.5 7 5',
  groups:
    'M9 5a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM3 19c.5-3.5 2.5-5 6-5s5.5 1.5 6 5M15.5 5a3 3 0 0 1 0 6M18 14.5c2 .5 3 2 3 4.5',
  rules: 'M4 7l2 2 3-4M13 7h7M4.5 15l4 4M8.5 15l-4 4M13 17h7',
  bans: 'M12 3.5a8.5 8.5 0 1 0 0 17 8.5 8.5 0 0 0 0-17zM6 6l12 12',
  manual: 'M12 6c-2-1.5-5-1.5-8-1v13c3-.5 6-.5 8 1 2-1.5 5-1.5 8-1V5c-3-.5-6-.5-8 1zM12 6v13',
  more: 'M4 7h16M4 12h16M4 17h16',
  copy: 'M9 9h11v11H9zM5 15H4V4h11v1',
  edit: 'M4 20l1-4L16 5l3 3L8 19zM14 7l3 3',
  remove: 'M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5',
  requeue: 'M4 5v5h5M4.5 10A8 8 0 1 1 5 16',
  up: 'M12 19V5M6 11l6-6 6 6',
  down: 'M12 5v14M6 13l6 6 6-6',
  back: 'M15 5l-7 7 7 7',
};

export function icon(name) {
  return s(
    'svg',
    {
      viewBox: '0 0 24 24',
      fill: 'none',
      stroke: 'currentColor',
      'stroke-width': 1.7,
      'stroke-linecap': 'round',
      'stroke-linejoin': 'round',
      'aria-hidden': 'true',
    },
    s('path', { d: ICONS[name] }),
  );
}
