// Modal dialogs. They are rendered outside the view, so they stay open when the row that opened them goes away.
import { type ComponentChildren, type TargetedMouseEvent, createContext } from 'preact';
import { useContext, useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { refusalOf } from '../api';
import { address, pathOf } from '../lib/address';
import { Observable, useObserved } from '../lib/observable';
import { useHoldReload } from '../lib/reload';
import { ErrorBoundary } from './boundary';
import { Button, Buttons, Form, type FormProps, TextInput } from './form';
import { type Children, ErrorNote, classes } from './layout';

interface Opened {
  id: number;
  content: ComponentChildren;
  /** The view in which it was opened. */
  path: string;
  close: () => void;
}

const opened = new Observable<Opened[]>([]);
let nextId = 0;

/** Provides the function that closes the enclosing dialog. */
export const Closer = createContext(() => {});
export const useCloseDialog = () => useContext(Closer);

/** Shows an element that renders a `Dialog`, above any open one. Returns the function that closes it. */
export function openDialog(content: ComponentChildren): () => void {
  const id = nextId++;
  const close = () => opened.set(opened.value.filter((dialog) => dialog.id !== id));
  opened.set([...opened.value, { id, content, path: pathOf(location.hash), close }]);
  return close;
}

export const closeDialogs = () => opened.set([]);
export const isDialogOpen = () => document.querySelector('dialog[open]') !== null;

// The event can come after a key that has opened a dialog at the new address.
address.subscribe(() => opened.set(opened.value.filter(({ path }) => path === pathOf(location.hash))));

export function Dialogs() {
  return (
    <>
      {useObserved(opened).map(({ id, content, close }) => (
        <Closer.Provider key={id} value={close}>
          <ErrorBoundary>{content}</ErrorBoundary>
        </Closer.Provider>
      ))}
    </>
  );
}

interface DialogProps extends Children {
  title: ComponentChildren;
  /** `palette` has no padding and no visible title. */
  kind?: 'wide' | 'palette';
}

/** The focus goes to the element with `autofocus`, or else to the first control. */
export function Dialog({ title, kind, children }: DialogProps) {
  const close = useCloseDialog();
  const element = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  useHoldReload();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    // Closing returns the focus to where it was.
    return () => dialog?.close();
  }, []);

  function closeIfOutside({
    currentTarget: dialog,
    target,
    clientX: x,
    clientY: y,
  }: TargetedMouseEvent<HTMLDialogElement>) {
    const box = dialog.getBoundingClientRect();
    const isOutside = target === dialog && (x < box.left || x > box.right || y < box.top || y > box.bottom);
    // A stray click must not discard what was typed, or a token that is shown only once.
    const holdsText =
      kind !== 'palette' && dialog.querySelector('input, textarea, [contenteditable], .command');
    if (isOutside && !holdsText) close();
  }

  return (
    <dialog
      ref={element}
      class={kind === 'palette' ? kind : classes('sheet', kind)}
      aria-labelledby={titleId}
      onClose={() => element.current && close()}
      onClick={closeIfOutside}
    >
      <h2 id={titleId} class={classes(kind === 'palette' && 'unseen')}>
        {title}
      </h2>
      <ErrorBoundary>{children}</ErrorBoundary>
    </dialog>
  );
}

export function CloseButton({ label = 'Close' }: { label?: string }) {
  return <Button onClick={useCloseDialog()}>{label}</Button>;
}

/** A dialog that only informs. */
export function InfoDialog({ children, ...dialog }: DialogProps) {
  return (
    <Dialog {...dialog}>
      {children}
      <Buttons>
        <CloseButton />
      </Buttons>
    </Dialog>
  );
}

/** A dialog with a form. It closes when `onSubmit` has succeeded. */
export function FormDialog({ title, kind, onSubmit, buttons, ...form }: DialogProps & FormProps) {
  const close = useCloseDialog();
  const isShown = useRef(true);
  useLayoutEffect(() => () => void (isShown.current = false), []);

  async function submit() {
    try {
      await onSubmit();
      close();
    } catch (error) {
      if (isShown.current) throw error;
      // The user has closed the dialog meanwhile, and must still learn of the failure.
      openDialog(
        <InfoDialog title={title}>
          <ErrorNote error={refusalOf(error)} />
        </InfoDialog>,
      );
    }
  }

  return (
    <Dialog title={title} kind={kind}>
      <Form
        {...form}
        onSubmit={submit}
        buttons={
          <>
            {buttons}
            <CloseButton label="Cancel" />
          </>
        }
      />
    </Dialog>
  );
}

/** Asks for the name of what is about to be deleted or overwritten. The children say what will be lost. */
export function ConfirmByName({
  name,
  disabled,
  children,
  ...rest
}: { name: string } & DialogProps & FormProps) {
  const [typed, setTyped] = useState('');
  return (
    <FormDialog {...rest} grave disabled={disabled || typed.trim() !== name}>
      {children}
      <TextInput
        label={
          <>
            Type <code>{name}</code> to confirm
          </>
        }
        value={typed}
        onChange={setTyped}
        autofocus
      />
    </FormDialog>
  );
}
