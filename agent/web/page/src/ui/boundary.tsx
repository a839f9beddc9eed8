// Code that is loaded on demand, and what is shown if that fails or a component throws.
import { type ComponentType, h } from 'preact';
import { useEffect, useErrorBoundary, useState } from 'preact/hooks';
import { Button } from './form';
import { type Children, Placeholder } from './layout';
import { Command, toast } from './toast';

/** Browsers remember a failed import, so only a reload repeats it. While the agent is away, that would end on the browser's error page. */
async function reload() {
  const response = await fetch('/', { cache: 'no-store' }).catch(() => null);
  if (response?.ok) location.reload();
  else toast('The agent is still not responding');
}

export function LoadFailure() {
  return (
    <div class="stack" role="alert">
      <p>This part of the page could not be loaded. The connection is lost, or covey has been upgraded.</p>
      <Button onClick={reload}>Try again</Button>
    </div>
  );
}

/** Makes a component that loads a module when it is first rendered, and then renders its default export. */
export function lazy<Props extends object>(
  load: () => Promise<{ default: ComponentType<Props> }>,
): ComponentType<Props> {
  let loaded: ComponentType<Props> | undefined;
  return function Lazy(props: Props) {
    const [outcome, setOutcome] = useState<'loaded' | 'failed'>();
    useEffect(() => {
      if (loaded) return setOutcome('loaded');
      load().then(
        (module) => {
          loaded = module.default;
          setOutcome('loaded');
        },
        () => setOutcome('failed'),
      );
    }, []);
    if (loaded) return h(loaded, props);
    return outcome === 'failed' ? <LoadFailure /> : <Placeholder />;
  };
}

/** Keeps an error in its children from breaking the rest of the page. */
export function ErrorBoundary({ children }: Children) {
  const [error, retry] = useErrorBoundary((error) => reportError(error));
  if (!error) return <>{children}</>;
  return (
    <div class="stack" role="alert">
      <p>This view cannot be drawn. This is a bug in covey: {String(error)}</p>
      <Command text="covey why" />
      <Button onClick={retry}>Try again</Button>
    </div>
  );
}
