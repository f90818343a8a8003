// Shows the warnings with which the node answers a change. They stay until they are closed, since
// they may say that a client can now do more.

import { h } from './dom.js';
import { banner, button, prose } from './widgets.js';

/// The notice that is open. One change may take several requests.
let notice = null;

export function warningBanners(warnings) {
  return warnings.map((text) => h('div', { class: 'w6' }, banner('warn', prose(text))));
}

/// Shows the warnings in the headers of a response, if it has any.
export function showWarnings(response) {
  const warnings = JSON.parse(`[${response.headers.get('flotilla-warning') ?? ''}]`);
  if (!warnings.length) return;
  notice ??= openNotice();
  notice.querySelector('.end').before(...warningBanners(warnings));
}

function openNotice() {
  const title = 'Saved with warnings';
  const close = button('Understood', () => box.close(), 'main-act');
  const box = h(
    'dialog',
    { class: 'dialog', 'aria-label': title },
    h('div', { class: 'form' }, h('h2', { class: 'w6' }, title), h('div', { class: 'row end w6' }, close)),
  );
  box.addEventListener('close', () => {
    box.remove();
    notice = null;
  });
  document.body.append(box);
  box.showModal();
  return box;
}
