// The keyboard shortcuts, and the two settings that they switch.
import { Fragment } from 'preact';
import { PAGES, link, navigate } from '../lib/address';
import { isUtc } from '../lib/clock';
import { Observable } from '../lib/observable';
import { LoadFailure } from './boundary';
import { InfoDialog, isDialogOpen, openDialog } from './dialog';
import { moveSelection, selectedRow } from './table';
import { copy, toast } from './toast';

interface Shortcut {
  keys: string;
  text: string;
  act?: () => void;
}

const SHORTCUTS: Shortcut[] = [
  { keys: '/', text: 'search, or run a command', act: search },
  { keys: 'j', text: 'next row', act: () => moveSelection(1) },
  { keys: 'k', text: 'previous row', act: () => moveSelection(-1) },
  { keys: 'Enter', text: 'open the row' },
  { keys: 'c', text: 'copy the command of the row', act: copyCommand },
  { keys: 'u', text: 'up: from a task to its job', act: () => navigate(link.up()) },
  ...PAGES.map(({ view, title, key }) => ({
    keys: `g ${key}`,
    text: title,
    act: () => navigate(link.page(view)),
  })),
  { keys: 't', text: 'light or dark', act: switchTheme },
  { keys: 'z', text: 'local time or UTC', act: switchZone },
  { keys: '?', text: 'these keys', act: showKeys },
];

let searchModule: typeof import('../actions/search') | undefined;

async function loadSearch() {
  searchModule ??= await import('../actions/search').catch(() => undefined);
}

/** Loads the search ahead of its use, so that it catches the keys that follow `/`. */
export const prepareSearch = () => void loadSearch();

export async function search() {
  if (!searchModule) await loadSearch();
  if (isDialogOpen()) return;
  if (searchModule) searchModule.openSearch();
  else
    openDialog(
      <InfoDialog title="Search">
        <LoadFailure />
      </InfoDialog>,
    );
}

function copyCommand() {
  const text = selectedRow()?.querySelector<HTMLElement>('[data-copy]')?.dataset.copy;
  if (text) copy(text);
}

/** `light` or `dark`, or empty to follow the system. */
export const theme = new Observable(localStorage.getItem('theme') ?? '');

export function applyTheme() {
  document.documentElement.dataset.theme = theme.value;
}

export function setTheme(chosen: string) {
  localStorage.setItem('theme', chosen);
  theme.set(chosen);
  applyTheme();
}

export function switchTheme() {
  const preferred = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  setTheme((theme.value || preferred) === 'dark' ? 'light' : 'dark');
}

export function switchZone() {
  isUtc.set(!isUtc.value);
  localStorage.setItem('zone', isUtc.value ? 'utc' : 'local');
  toast(isUtc.value ? 'Times are in UTC' : 'Times are local');
}

export function showKeys() {
  openDialog(
    <InfoDialog title="Keys">
      <dl class="keys">
        {SHORTCUTS.map(({ keys, text }) => (
          <Fragment key={keys}>
            <dt>
              {keys.split(' ').map((key) => (
                <kbd>{key}</kbd>
              ))}
            </dt>
            <dd>{text}</dd>
          </Fragment>
        ))}
      </dl>
    </InfoDialog>,
  );
}

/** Returns the function that stops listening. */
export function listenToKeys(): () => void {
  let prefix = '';

  function onKeyDown(event: KeyboardEvent) {
    // The editor and the terminal have their own use for Ctrl+K.
    if (event.defaultPrevented || isDialogOpen()) return;
    const isSearch = (event.ctrlKey || event.metaKey) && event.key === 'k';
    const isText =
      event.target instanceof Element && event.target.closest('input, textarea, select, [contenteditable]');
    if (!isSearch && (isText || event.ctrlKey || event.metaKey || event.altKey)) return;
    const pressed = isSearch ? '/' : prefix + event.key;
    prefix = pressed === 'g' ? 'g ' : '';
    const act = SHORTCUTS.find(({ keys }) => keys === pressed)?.act;
    if (!act) return;
    event.preventDefault();
    act();
  }

  addEventListener('keydown', onKeyDown);
  return () => removeEventListener('keydown', onKeyDown);
}
