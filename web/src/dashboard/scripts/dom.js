'use strict';
// Creates and updates elements.
//
// Invariant: data is inserted as text, never as HTML, and its control and direction characters are shown, not obeyed.

const $ = (id) => document.getElementById(id);

// Runs of characters that are invisible, or that change how the text around them looks. Tabs and line ends are not among them.
const UNSEEN = /((?:(?![\t\n]|\r\n)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]){1,64})/gu;
const MARKS_MAX = 1000;

const codeOf = (character) => `<U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')}>`;
const visible = (text) => text.replace(UNSEEN, (run) => Array.from(run, codeOf).join(''));

// Children for an element. The codes of unseen characters stand out from text that only looks like one.
function marked(text) {
  const pieces = text.split(UNSEEN);
  if (pieces.length > 2 * MARKS_MAX) return [visible(text)];
  return pieces.map((piece, i) => (i % 2 ? make('span', { class: 'code-point' }, piece) : piece));
}

function make(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

function draw(tag, attributes = {}, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.map((child) => (typeof child === 'string' ? visible(child) : child)));
  return element;
}

// Does not touch unchanged text, which a screen reader would announce again.
function setText(element, text) {
  const shown = visible(text);
  if (element.textContent !== shown) element.textContent = shown;
}

function setAttribute(element, name, value) {
  if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
}

// Makes the children of `parent` match `items`, and reuses the elements of known keys.
function sync(parent, items, keyOf, create, update) {
  const old = new Map([...parent.children].map((child) => [child.dataset.key, child]));
  // First, so that the others need not move, which would take the focus from them.
  const keys = new Set(items.map((item) => String(keyOf(item))));
  for (const [key, child] of old) if (!keys.has(key)) child.remove();
  let place = parent.firstElementChild;
  for (const item of items) {
    const key = String(keyOf(item));
    let child = old.get(key);
    if (child) old.delete(key);
    else {
      child = create(item);
      child.dataset.key = key;
    }
    if (child === place) place = place.nextElementSibling;
    else parent.insertBefore(child, place);
    if (update) update(child, item);
  }
}

// Fills a description list with pairs of a name and a text.
function showFacts(list, facts) {
  sync(list, facts, ([name]) => name, ([name]) => make('div', {}, make('dt', {}, name), make('dd')),
    (row, [, value]) => setText(row.lastChild, value));
}

function button(label, act, attributes = {}) {
  const element = make('button', { type: 'button', ...attributes }, label);
  element.addEventListener('click', act);
  return element;
}

// Shows the result of an action. The tone is good, warn, bad or plain.
function setResult(element, tone, text) {
  setAttribute(element, 'data-tone', tone);
  setText(element, text);
}

function setOptions(select, options) {
  sync(select, options, ({ value }) => value, ({ value }) => make('option', { value }), (option, { text, isDisabled }) => {
    setText(option, text);
    option.disabled = Boolean(isDisabled);
  });
}

// While a write is on its way, the dialog stays open to show the outcome, and sends no other.
function connectDialog(dialog, submit, mayDiscard) {
  let isBusy = false;
  dialog.addEventListener('submit', (event) => {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    submit().finally(() => { isBusy = false; });
  });
  const cancel = (event) => {
    event.preventDefault();
    if (!isBusy && mayDiscard()) dialog.close();
  };
  dialog.querySelector('.cancel').addEventListener('click', cancel);
  // Browsers let a page prevent only the first "cancel" event.
  dialog.addEventListener('keydown', (event) => event.key === 'Escape' && cancel(event));
  dialog.addEventListener('cancel', cancel);
  dialog.addEventListener('beforeinput', (event) => isBusy && event.preventDefault());
  // The second half of a double click could hit "Overwrite".
  dialog.addEventListener('click', (event) => event.detail > 1 && event.preventDefault());
}

// Speaks to users of screen readers.
const announce = (text) => setText($('news'), text);
