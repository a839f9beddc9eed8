// Lists the variables of a stack, and releases changes of several at once.
import { useState } from 'preact/hooks';
import { type Schema, mayChange, usePolled } from '../../api';
import { useDraft } from '../../lib/draft';
import { VARIABLE_NAME } from '../../lib/env';
import { byName } from '../../lib/names';
import { MessageInput, PlanForm, PlanSection } from '../../parts/editor/plan';
import { type Change, type StackName, release, usePlan } from '../../parts/editor/release';
import { PasteButton, ValueField, type Values, valuesHook } from '../../parts/editor/values';
import {
  Button,
  Buttons,
  Columns,
  ErrorNote,
  FormDialog,
  Note,
  Placeholder,
  Section,
  Table,
  TextInput,
  openDialog,
} from '../../ui';

const ROUTE = '/v1/stacks/{owner}/{name}/variables';
const ORIGINS: Record<Schema<'VariableOrigin'>, string> = {
  environment: 'environment',
  env_file_option: '--env-file',
  dot_env: '.env',
  set: 'set in the cell',
  env_file_line: 'env_file',
  env_file: 'env_file',
  secret_file: 'secrets',
};

/** The new value of each changed variable, or null to remove it. */
type Edits = Values<string | null>;
const useEdits = valuesHook<string | null>();

interface Row {
  name: string;
  /** Absent for a new variable. */
  stored?: Schema<'ListedVariable'>;
  edit?: string | null;
}

/** The cell keeps some files together with the variables. Only `covey up` changes those. */
const isFile = ({ stored }: Row) => stored?.origin === 'env_file' || stored?.origin === 'secret_file';

function rowsOf(items: Schema<'ListedVariable'>[], { entered }: Edits): Row[] {
  const stored = new Map(items.map((item) => [item.name, item]));
  const names = new Set([...stored.keys(), ...entered.keys()]);
  return byName([...names].map((name) => ({ name, stored: stored.get(name), edit: entered.get(name) })));
}

function changeOf({ entered }: Edits): Change {
  const set = [...entered].filter((entry): entry is [string, string] => entry[1] !== null);
  const remove = [...entered.keys()].filter((name) => entered.get(name) === null);
  return { set: Object.fromEntries(set), remove };
}

function VariableDialog({ row, enter }: { row?: Row; enter: Edits['enter'] }) {
  const [name, setName] = useState(row?.name ?? '');
  const [value, setValue] = useState(row?.edit ?? row?.stored?.value ?? '');
  return (
    <FormDialog
      title={row ? `Change ${row.name}` : 'Add a variable'}
      submit={row ? 'Change' : 'Add'}
      disabled={!VARIABLE_NAME.test(name.trim())}
      onSubmit={() => enter(name.trim(), value)}
    >
      {!row && <TextInput label="Name" hint="Letters, digits, and _ . -" value={name} onChange={setName} />}
      <ValueField label="Value" hint="It takes effect with the release" value={value} onChange={setValue} />
    </FormDialog>
  );
}

function Name({ row: { name, stored, edit } }: { row: Row }) {
  const change = edit === null ? 'removed' : stored ? 'changed' : 'new';
  return (
    <>
      <code>{name}</code> {edit !== undefined && <span class="busy variable-change">{change}</span>}
    </>
  );
}

function Value({ row, isShown }: { row: Row; isShown: boolean }) {
  const value = row.edit ?? row.stored?.value;
  if (isFile(row)) return <span class="faint">a file</span>;
  if (value === '') return <span class="faint">empty</span>;
  if (!isShown || value == null) return <span class="faint">hidden</span>;
  return <code class="variable-value">{value}</code>;
}

function RowButtons({ row, enter }: { row: Row; enter: Edits['enter'] }) {
  const { name, stored, edit } = row;
  const isEdited = edit !== undefined;
  const second = isEdited ? 'Undo' : 'Remove';
  if (isFile(row)) return null;
  return (
    <Buttons>
      <Button
        aria-label={`Change ${name}`}
        onClick={() => openDialog(<VariableDialog row={row} enter={enter} />)}
      >
        Change
      </Button>
      {(isEdited || stored?.origin !== 'env_file_line') && (
        <Button aria-label={`${second} ${name}`} onClick={() => enter(name, isEdited ? undefined : null)}>
          {second}
        </Button>
      )}
    </Buttons>
  );
}

function VariableTable({ rows, isShown, edits }: { rows: Row[]; isShown: boolean; edits: Edits }) {
  if (rows.length === 0) return <Note>This stack has no variables.</Note>;
  return (
    <Table
      rows={rows}
      keyOf={(row) => row.name}
      columns={[
        { head: 'Name', cell: (row) => <Name row={row} /> },
        { head: 'Value', cell: (row) => <Value row={row} isShown={isShown} /> },
        { head: 'From', cell: ({ stored }) => (stored ? ORIGINS[stored.origin] : '–') },
        { head: 'By', cell: ({ stored }) => stored?.by ?? '–' },
        { head: 'Actions', cell: (row) => <RowButtons row={row} enter={edits.enter} /> },
      ]}
    />
  );
}

function Release({ stack, edits }: { stack: StackName; edits: Edits }) {
  const [message, setMessage] = useDraft<string>(`variables ${stack.owner}/${stack.name} message`);
  const isChanged = edits.entered.size > 0;
  const change = changeOf(edits);
  const check = usePlan(stack, isChanged ? change : null);

  function discard() {
    edits.clear();
    setMessage(undefined);
  }

  async function submit({ read }: Schema<'StackPlan'>) {
    await release(stack, { ...change, read, message });
    discard();
  }

  return (
    <PlanSection check={check} idle="Add, change or remove variables to see what would restart.">
      <PlanForm check={check} submit="Release" onSubmit={submit} onDiscard={isChanged ? discard : undefined}>
        <MessageInput value={message} onChange={setMessage} />
      </PlanForm>
    </PlanSection>
  );
}

function Variables({ stack }: { stack: StackName }) {
  const path = { owner: stack.owner, name: stack.name };
  const edits = useEdits(`${stack.owner}/${stack.name}`);
  const [isShown, setShown] = useState(false);
  const listed = usePolled(ROUTE, { path });
  const shown = usePolled(ROUTE, isShown ? { path, query: { show_env: true } } : null);
  const items = (shown.data ?? listed.data)?.items;
  if (!items) return <Placeholder error={listed.error} />;
  return (
    <Columns aside={<Release stack={stack} edits={edits} />}>
      <Section heading="Variables">
        <div class="variables">
          <Buttons>
            <Button onClick={() => openDialog(<VariableDialog enter={edits.enter} />)}>Add variable</Button>
            <PasteButton enter={edits.enter} />
            <Button onClick={() => setShown(!isShown)}>{isShown ? 'Hide values' : 'Show values'}</Button>
          </Buttons>
          <ErrorNote error={shown.error} />
          <VariableTable rows={rowsOf(items, edits)} isShown={isShown} edits={edits} />
        </div>
      </Section>
    </Columns>
  );
}

export default function VariablesTab({ stack }: { stack: StackName }) {
  if (!mayChange(stack.owner))
    return <Note>Only users who may change this stack can see its variables.</Note>;
  return <Variables stack={stack} />;
}
