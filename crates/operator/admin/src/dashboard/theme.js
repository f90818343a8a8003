// Colour scheme: light, dark, or that of the system. Applied when this module loads.

import { h, icon } from './dom.js';

const KEY = 'flotilla.theme';
const systemIsDark = matchMedia('(prefers-color-scheme: dark)');
const buttons = [
  ['light', 'Light', 'sun'],
  ['auto', 'System setting', 'auto'],
  ['dark', 'Dark', 'moon'],
].map(([name, label, sign]) =>
  h(
    'button',
    { type: 'button', title: label, 'aria-label': label, 'data-theme': name, onclick: () => choose(name) },
    icon(sign),
  ),
);

export const themeSwitch = h('div', { class: 'switch' }, buttons);

function choose(name) {
  if (name === 'auto') localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, name);
  apply();
}

function apply() {
  const chosen = localStorage.getItem(KEY) ?? 'auto';
  const dark = chosen === 'dark' || (chosen === 'auto' && systemIsDark.matches);
  document.documentElement.dataset.theme = dark ? 'dark' : 'light';
  for (const button of buttons) button.classList.toggle('here', button.dataset.theme === chosen);
}

systemIsDark.addEventListener('change', apply);
apply();
