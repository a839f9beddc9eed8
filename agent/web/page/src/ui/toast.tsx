// Short messages, and copying.
import type { ComponentChildren } from 'preact';
import { Observable, useObserved } from '../lib/observable';
import { type Children, Icon } from './layout';

const TOAST_TIMEOUT_MS = 3200;

const message = new Observable<ComponentChildren>(null);
let timer: number | undefined;

export function toast(content: ComponentChildren) {
  message.set(content);
  clearTimeout(timer);
  timer = setTimeout(() => message.set(null), TOAST_TIMEOUT_MS);
}

export function Toast() {
  const content = useObserved(message);
  return <div role="status">{content && <p class="toast">{content}</p>}</div>;
}

/** `label` is shown in place of a text that is long or secret. */
export async function copy(text: string, label?: string) {
  const result = await navigator.clipboard.writeText(text).then(
    () => 'Copied',
    () => 'The browser refused to copy',
  );
  toast(
    <>
      {result}: {label ?? <code>{text}</code>}
    </>,
  );
}

interface CommandProps extends Children {
  text: string;
  /** Names a text that is long or secret, such as "the link". */
  label?: string;
  /** Leaves out the prompt, for a text that is not a command. */
  plain?: boolean;
}

/** A command to copy. The children are further buttons, of the class `do`. */
export function Command({ text, label, plain, children }: CommandProps) {
  return (
    <span class={plain ? 'command plain' : 'command'}>
      <code>{text}</code>
      <button
        type="button"
        class="copy"
        data-copy={text}
        title="Copy (c)"
        aria-label={`Copy: ${label ?? text}`}
        onClick={() => copy(text, label)}
      >
        <Icon name="copy" />
      </button>
      {children}
    </span>
  );
}
