// The cell's time. The browser's clock may be wrong, so it only measures the time since the last response.
import { Observable, useObserved } from './observable';

let offset = Date.now() - performance.now();

/** In milliseconds since the Unix epoch. */
export const now = () => offset + performance.now();

/** Advances once a second while the tab is visible. */
export const ticks = new Observable(now());

/** Whether times are shown in UTC instead of the local time zone. */
export const isUtc = new Observable(localStorage.getItem('zone') === 'utc');

/** A response is up to about `ageMs` old. Only a larger difference sets the clock back. */
export function setClock(time: string, ageMs: number) {
  const ahead = Date.parse(time) - now();
  if (ahead > 0 || ahead < -3 * ageMs) offset += ahead;
}

/** Returns the cell's time, and re-renders every second. */
export function useNow(): number {
  useObserved(ticks);
  return now();
}

setInterval(() => document.hidden || ticks.set(now()), 1000);
