// Browsers do not retry a file that failed to load, for example while the agent restarts. The page would stay empty.
// This script runs before the other files load. It is not inline, because the content security policy forbids that.
const RETRY_DELAY_MS = 1000;

function reloadIfNeeded({ target }: Event) {
  if (target instanceof Element && target.matches('script, [rel=stylesheet]'))
    setTimeout(() => location.reload(), RETRY_DELAY_MS);
}

addEventListener('error', reloadIfNeeded, true);
