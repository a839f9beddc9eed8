// The values of variables that the user has entered, and the fields for them.
import '../../css/editor.css';
import { useRef, useState } from 'preact/hooks';
import type { Schema } from '../../api';
import { parseEnv, randomPassword } from '../../lib/env';
import { sentence } from '../../lib/format';
import { byName } from '../../lib/names';
import { Observable, useObserved } from '../../lib/observable';
import { useHoldReload } from '../../lib/reload';
import { Button, FormDialog, Section, TextArea, TextInput, openDialog } from '../../ui';

type Missing = Schema<'MissingVariable'>;

export interface Values<Value> {
  entered: ReadonlyMap<string, Value>;
  /** The value undefined takes an entry back. */
  enter: (name: string, value: Value | undefined) => void;
  clear: () => void;
}

/**
 * Makes a hook for values by name. They may be passwords, so they are only in memory, where they outlast other
 * views and the end of the session.
 */
export function valuesHook<Value>(): (key: string) => Values<Value> {
  const forms = new Map<string, Observable<ReadonlyMap<string, Value>>>();
  return function useValues(key) {
    const state = forms.get(key) ?? new Observable<ReadonlyMap<string, Value>>(new Map());
    forms.set(key, state);
    const entered = useObserved(state);
    useHoldReload(entered.size > 0);

    function enter(name: string, value: Value | undefined) {
      const next = new Map(state.value);
      if (value === undefined) next.delete(name);
      else next.set(name, value);
      state.set(next);
    }

    return { entered, enter, clear: () => state.set(new Map()) };
  };
}

export const useValues = valuesHook<string>();

/** The `set` of a request. An empty field sets nothing. */
export function filledIn({ entered }: Values<string>): Record<string, string> {
  return Object.fromEntries([...entered].filter(([, value]) => value));
}

interface ValueFieldProps {
  label: string;
  hint?: string | null;
  value: string;
  onChange: (value: string) => void;
  onBlur?: () => void;
  autofocus?: boolean;
}

/** A field for a value, which can also generate a password. */
export function ValueField({ hint, ...field }: ValueFieldProps) {
  // A field for one line would drop the line breaks of a key or a certificate.
  const Input = field.value.includes('\n') ? TextArea : TextInput;
  return (
    <div class="value-field">
      <Input {...field} hint={hint && sentence(hint)} />
      <Button aria-label={`Generate ${field.label}`} onClick={() => field.onChange(randomPassword())}>
        Generate
      </Button>
    </div>
  );
}

function PasteDialog({ enter }: { enter: (name: string, value: string) => void }) {
  const [text, setText] = useState('');

  function add() {
    for (const [name, value] of parseEnv(text)) enter(name, value);
  }

  return (
    <FormDialog title="Paste .env lines" submit="Add" disabled={!text.trim()} onSubmit={add}>
      <TextArea
        label="Lines"
        hint="One NAME=value on each line. A $ is taken literally."
        rows={8}
        value={text}
        onChange={setText}
      />
    </FormDialog>
  );
}

export function PasteButton({ enter }: { enter: (name: string, value: string) => void }) {
  return <Button onClick={() => openDialog(<PasteDialog enter={enter} />)}>Paste .env lines</Button>;
}

function hintOf(variable?: Missing): string | undefined {
  if (!variable) return undefined;
  return variable.message || (variable.is_required ? 'Required' : 'Optional. Without a value, it is empty');
}

/** The variables that a plan lacks. A variable with a value is no longer in the plan, but keeps its field. */
export function MissingSection({ missing = [], values }: { missing?: Missing[]; values: Values<string> }) {
  const seen = useRef(new Map<string, Missing>()).current;
  for (const variable of missing) seen.set(variable.name, variable);
  const names = new Set([...missing.map(({ name }) => name), ...values.entered.keys()]);
  if (names.size === 0) return null;
  return (
    <Section heading="Variables">
      <div class="value-fields">
        {byName([...names].map((name) => ({ name }))).map(({ name }) => (
          <ValueField
            key={name}
            label={name}
            hint={hintOf(seen.get(name))}
            value={values.entered.get(name) ?? ''}
            onChange={(value) => values.enter(name, value)}
            onBlur={() => values.entered.get(name) || values.enter(name, undefined)}
          />
        ))}
        <div>
          <PasteButton enter={values.enter} />
        </div>
      </div>
    </Section>
  );
}
