// Buttons, fields, and actions with their progress and error.
import type { ComponentChildren, JSX } from 'preact';
import { useId, useRef, useState } from 'preact/hooks';
import { type Refusal, invalidate, refusalOf } from '../api';
import { useHoldReload } from '../lib/reload';
import { type Children, ErrorNote, classes } from './layout';

export interface Action<Args extends unknown[]> {
  /** Resolves to whether the action succeeded. It does nothing while an earlier call is pending. */
  run(...args: Args): Promise<boolean>;
  pending: boolean;
  error?: Refusal;
}

/** Tracks an action of the user. Afterwards, polled documents are read again. */
export function useAction<Args extends unknown[]>(act: (...args: Args) => unknown): Action<Args> {
  const [state, setState] = useState<{ pending: boolean; error?: Refusal }>({ pending: false });
  const isRunning = useRef(false);
  useHoldReload(state.pending);

  async function run(...args: Args) {
    if (isRunning.current) return false;
    isRunning.current = true;
    setState({ pending: true });
    try {
      await act(...args);
      setState({ pending: false });
      return true;
    } catch (error) {
      setState({ pending: false, error: refusalOf(error) });
      return false;
    } finally {
      isRunning.current = false;
      invalidate();
    }
  }

  return { ...state, run };
}

type ButtonProps = Omit<JSX.IntrinsicElements['button'], 'class' | 'disabled'> & {
  /** `grave` is for actions that stop or delete something. */
  kind?: 'main' | 'grave';
  pending?: boolean;
  disabled?: boolean;
};

/** A button that keeps the focus while it is disabled or pending. */
export function Button({ kind, pending, disabled, onClick, ...rest }: ButtonProps) {
  const isInactive = pending || disabled;
  return (
    <button
      type="button"
      {...rest}
      class={classes('button', kind, pending && 'pending')}
      aria-disabled={isInactive || undefined}
      onClick={isInactive ? (event) => event.preventDefault() : onClick}
    />
  );
}

export const Buttons = ({ children }: Children) => <div class="buttons">{children}</div>;

export interface FormProps extends Children {
  /** The label of the main button. */
  submit: string;
  /** What it throws is shown in the form. */
  onSubmit: () => unknown;
  grave?: boolean;
  disabled?: boolean;
  /** Further buttons. */
  buttons?: ComponentChildren;
}

export function Form({ submit, onSubmit, grave, disabled, buttons, children }: FormProps) {
  const action = useAction(onSubmit);

  function send(event: Event) {
    event.preventDefault();
    if (!disabled) action.run();
  }

  // A key that is still held from opening the form confirms nothing.
  function ignoreHeldKey(event: KeyboardEvent) {
    if (event.key === 'Enter' && event.repeat && !(event.target instanceof HTMLTextAreaElement))
      event.preventDefault();
  }

  return (
    <form class="form" onSubmit={send} onKeyDown={ignoreHeldKey}>
      {children}
      <ErrorNote error={action.error} />
      <Buttons>
        <Button type="submit" kind={grave ? 'grave' : 'main'} pending={action.pending} disabled={disabled}>
          {submit}
        </Button>
        {buttons}
        <span class="unseen" role="status">
          {action.pending && 'In progress'}
        </span>
      </Buttons>
    </form>
  );
}

interface Labelled {
  label: ComponentChildren;
  hint?: ComponentChildren;
}

interface Controlled<Value> extends Labelled {
  value: Value;
  onChange: (value: Value) => void;
}

interface FieldProps extends Labelled {
  /** Renders the control with the attributes that tie it to the label and the hint. */
  children: (attributes: { id: string; 'aria-describedby'?: string }) => ComponentChildren;
}

export function Field({ label, hint, children }: FieldProps) {
  const id = useId();
  const hintId = hint ? `${id}-hint` : undefined;
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children({ id, 'aria-describedby': hintId })}
      {hint && <small id={hintId}>{hint}</small>}
    </div>
  );
}

type Native<Tag extends 'input' | 'textarea'> = Omit<JSX.IntrinsicElements[Tag], keyof Controlled<string>>;

/** The fields hold names and code, which the browser must not correct. */
const VERBATIM = { autocomplete: 'off', autocapitalize: 'off', spellcheck: false } as const;

/** Preact allows a role only with certain types, which it cannot check after a spread. */
type TextInputProps = Controlled<string> & Omit<Native<'input'>, 'role' | 'type'>;

export function TextInput({ label, hint, onChange, ...rest }: TextInputProps) {
  return (
    <Field label={label} hint={hint}>
      {(ties) => (
        <input {...VERBATIM} {...ties} {...rest} onInput={(event) => onChange(event.currentTarget.value)} />
      )}
    </Field>
  );
}

export function TextArea({ label, hint, onChange, ...rest }: Controlled<string> & Native<'textarea'>) {
  return (
    <Field label={label} hint={hint}>
      {(ties) => (
        <textarea
          {...VERBATIM}
          {...ties}
          {...rest}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      )}
    </Field>
  );
}

interface SelectProps<Value> extends Controlled<Value> {
  /** Pairs of a value and its label. */
  options: readonly (readonly [Value, string])[];
}

export function Select<Value extends string | number>({
  label,
  hint,
  value,
  onChange,
  options,
}: SelectProps<Value>) {
  return (
    <Field label={label} hint={hint}>
      {(ties) => (
        <select
          {...ties}
          value={value}
          onChange={(event) => onChange(options[event.currentTarget.selectedIndex][0])}
        >
          {options.map(([option, text]) => (
            <option key={option} value={option}>
              {text}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function Checkbox({ label, hint, value, onChange }: Controlled<boolean>) {
  return (
    <div class="check">
      <Field label={label} hint={hint}>
        {(ties) => (
          <input
            {...ties}
            type="checkbox"
            checked={value}
            onChange={(event) => onChange(event.currentTarget.checked)}
          />
        )}
      </Field>
    </div>
  );
}
