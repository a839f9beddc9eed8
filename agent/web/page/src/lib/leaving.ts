// Work that closing the tab would interrupt.

/** Makes the browser ask before it closes the tab. Returns the function that ends this. */
export function warnBeforeLeaving(): () => void {
  const warn = (event: Event) => event.preventDefault();
  addEventListener('beforeunload', warn);
  return () => removeEventListener('beforeunload', warn);
}
