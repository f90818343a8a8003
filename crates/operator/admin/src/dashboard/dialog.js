// Modal dialogs for changes: a form, or only a confirmation.

import { h, show } from './dom.js';
import { banner, button, prose, toast } from './widgets.js';

/// Opens a dialog. `submit` gets the values of its named fields. If it fails, the dialog stays open
/// with the input and shows the error; text that it returns becomes a notification. Resolves to
/// whether the dialog was submitted. Without a `verb`, it only shows its content.
/** @param {{title: string, text?, content?, verb?: string, danger?: boolean, wide?: boolean,
  submit?: (values: any) => Promise<string | void>}} options */
export function dialog({ title, text, content, verb, danger, wide, submit }) {
  const problem = h('div', { class: 'w6 optional' });
  const confirm = h('button', { class: danger ? 'act danger' : 'act main-act' }, verb);
  const cancel = button(verb ? 'Cancel' : 'Close', () => box.close());
  const form = h(
    'form',
    { class: 'form', onsubmit },
    h('h2', { class: 'w6' }, title),
    text && h('p', { class: 'soft w6' }, text),
    content,
    problem,
    h('div', { class: 'row end w6 verbs' }, cancel, verb && confirm),
  );
  const box = h('dialog', { class: wide ? 'dialog large' : 'dialog', 'aria-label': title }, form);

  async function onsubmit(event) {
    event.preventDefault();
    confirm.disabled = cancel.disabled = true;
    show(confirm, 'Working…');
    try {
      const message = await submit?.(Object.fromEntries(new FormData(form)));
      box.close('submitted');
      if (message) toast(message);
    } catch (error) {
      if (!box.open) toast(error.message, true);
      show(problem, banner('bad', prose(error.message.replace(/; (?=line \d)/g, '\n'))));
      problem.scrollIntoView({ block: 'nearest' });
    }
    confirm.disabled = cancel.disabled = false;
    show(confirm, verb);
  }

  document.body.append(box);
  box.showModal();
  return new Promise((resolve) => {
    box.addEventListener('close', () => {
      box.remove();
      resolve(box.returnValue === 'submitted');
    });
  });
}

/// A warning in a dialog that has to be ticked before the dialog can be submitted.
export function lockoutWarning(title, text) {
  const consent = h(
    'label',
    { class: 'check' },
    h('input', { type: 'checkbox', name: 'consent', required: true }),
    'I understand',
  );
  return h('div', { class: 'w6' }, banner('warn', h('strong', {}, title), h('p', {}, text), consent));
}
