// A form for the variables that a stack lacks, for example those that a new commit needs.
import { mayChange } from '../api';
import { Form } from '../ui';
import { type StackName, release } from './editor/release';
import { ValueField, filledIn, useValues } from './editor/values';

export function MissingVariables({ stack, names }: { stack: StackName; names: string[] }) {
  const values = useValues(`missing ${stack.owner}/${stack.name}`);
  const filled = Object.entries(filledIn(values)).filter(([name]) => names.includes(name));

  async function submit() {
    await release(stack, { set: Object.fromEntries(filled) });
    values.clear();
  }

  if (!mayChange(stack.owner)) return null;
  return (
    <Form submit="Set variables" disabled={filled.length === 0} onSubmit={submit}>
      {names.map((name) => (
        <ValueField
          key={name}
          label={name}
          value={values.entered.get(name) ?? ''}
          onChange={(value) => values.enter(name, value || undefined)}
        />
      ))}
    </Form>
  );
}
