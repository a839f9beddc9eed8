// Reloads the page after an upgrade of the agent, at a moment when that loses nothing.
import { useLayoutEffect } from 'preact/hooks';

let build: string | null = null;
let isOutdated = false;
let holds = 0;

function reloadIfDue() {
  if (isOutdated && holds === 0) location.reload();
}

/** Takes the header `Covey-Build` of a response. */
export function checkBuild(seen: string | null) {
  build ??= seen;
  if (seen && seen !== build) isOutdated = true;
  reloadIfDue();
}

/** Postpones the reload while the component holds something that cannot be stored, such as a terminal. */
export function useHoldReload(isHeld = true) {
  useLayoutEffect(() => {
    if (!isHeld) return;
    holds += 1;
    return () => {
      holds -= 1;
      // One dialog may be about to replace another.
      setTimeout(reloadIfDue);
    };
  }, [isHeld]);
}
