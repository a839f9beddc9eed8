// Edits that outlast other views, a reload of the tab, and the end of the session.
import { useMemo } from 'preact/hooks';
import { currentUser } from '../api/session';
import { Observable, useObserved } from './observable';
import { useHoldReload } from './reload';

function load<T>(name: string): T | undefined {
  const stored = sessionStorage.getItem(name);
  return stored === null ? undefined : JSON.parse(stored);
}

function store(name: string, value: unknown) {
  try {
    if (value === undefined) sessionStorage.removeItem(name);
    else sessionStorage.setItem(name, JSON.stringify(value));
  } catch {
    // The storage is full. An older text must not come back in place of this one.
    sessionStorage.removeItem(name);
  }
}

/**
 * Like `useState`, but kept in the tab's storage. The draft is undefined until it is set, and setting it to
 * undefined discards it. Browsers write this storage to disk, so never put the value of a secret into it.
 */
export function useDraft<T>(key: string): [T | undefined, (value: T | undefined) => void] {
  const name = `draft ${currentUser()} ${key}`;
  const [draft, setDraft] = useMemo(() => {
    const state = new Observable(load<T>(name));
    const set = (value: T | undefined) => {
      store(name, value);
      state.set(value);
    };
    return [state, set] as const;
  }, [name]);
  const value = useObserved(draft);
  useHoldReload(value !== undefined && sessionStorage.getItem(name) === null);
  return [value, setDraft];
}
