// What an edit would do, and the form that carries it out.
import '../../css/editor.css';
import type { ComponentChildren } from 'preact';
import { type Schema, refusalOf } from '../../api';
import { plural, sentence, withFullStop } from '../../lib/format';
import {
  Button,
  type Children,
  ErrorNote,
  Form,
  FormDialog,
  Note,
  Section,
  TextInput,
  openDialog,
} from '../../ui';
import { JobDiffs } from '../diff';
import { Forecast } from '../forecast';
import type { Check } from './check';

type Message = Schema<'Diagnostic'>;

/** What the plans of stacks and the previews of job files have in common. */
export type Plan = Pick<Schema<'StackPlan'>, 'errors' | 'notes' | 'diff'> &
  Partial<Pick<Schema<'StackPlan'>, 'missing'>>;

const requiredBy = (plan: Plan) => plan.missing?.filter((variable) => variable.is_required) ?? [];
const isValid = (plan: Plan) => plan.errors.length === 0 && requiredBy(plan).length === 0;

function verdict({ data: plan, error, isPending }: Check<Plan>): string {
  if (isPending) return 'Checking…';
  if (error || !plan) return '';
  if (plan.errors.length > 0) return plural(plan.errors.length, 'error');
  return isValid(plan) ? 'No errors' : `Needs ${plural(requiredBy(plan).length, 'variable')}`;
}

interface Jumping {
  /** Shows a message's line in the editor. */
  onJump?: (message: Message) => void;
}

function Place({ message, onJump }: { message: Message } & Jumping) {
  const text = message.file ? `${message.file}:${message.line}` : `Line ${message.line}`;
  if (!onJump) return <code>{text}</code>;
  return (
    <button class="mono" onClick={() => onJump(message)}>
      {text}
    </button>
  );
}

function Messages({ list, tone, onJump }: { list: Message[]; tone: 'bad' | 'soft' } & Jumping) {
  if (list.length === 0) return null;
  // A note often begins with the name of a service or a volume.
  const format = tone === 'bad' ? sentence : withFullStop;
  return (
    <ul class={`plan-messages ${tone}`} aria-label={tone === 'bad' ? 'Errors' : 'Notes'}>
      {list.map((message) => (
        <li>
          {message.line != null && <Place message={message} onJump={onJump} />} {format(message.message)}{' '}
          {sentence(message.hint)}
        </li>
      ))}
    </ul>
  );
}

function PlanDetails({ plan, onJump }: { plan: Plan } & Jumping) {
  const required = requiredBy(plan).map(({ name }) => name);
  return (
    <>
      <Messages list={plan.errors} tone="bad" onJump={onJump} />
      {required.length > 0 && <Note>The files need a value for {required.join(', ')}.</Note>}
      {plan.diff.jobs.length > 0 && (
        <>
          <JobDiffs jobs={plan.diff.jobs} />
          <Forecast answer={plan.diff} />
        </>
      )}
      <Messages list={plan.notes} tone="soft" onJump={onJump} />
    </>
  );
}

interface PlanProps extends Children, Jumping {
  check: Check<Plan>;
  /** Stands in for the plan while there is nothing to check. */
  idle: string;
}

export function PlanSection({ check, idle, onJump, children }: PlanProps) {
  const { data: plan, error, isPending } = check;
  const isIdle = !plan && !error && !isPending;
  const beside = (
    <>
      <span class="soft" role="status">
        {verdict(check)}
      </span>
      {!isIdle && (
        <button class="more quiet" onClick={check.again}>
          Check again
        </button>
      )}
    </>
  );
  return (
    <Section heading="Plan" beside={beside}>
      <div class="plan" aria-busy={isPending}>
        {isIdle && <Note>{idle}</Note>}
        <ErrorNote error={error} />
        {plan && !error && <PlanDetails plan={plan} onJump={onJump} />}
      </div>
      {children}
    </Section>
  );
}

interface PlanFormProps<T> {
  check: Check<T>;
  submit: string;
  onSubmit: (plan: T) => Promise<void>;
  /** Absent while there is nothing to discard. */
  onDiscard?: () => void;
  children?: ComponentChildren;
}

/** Submits an edit, but only the one whose plan is shown. */
export function PlanForm<T extends Plan>({ check, submit, onSubmit, onDiscard, children }: PlanFormProps<T>) {
  const plan = check.isPending || check.error ? undefined : check.data;

  async function send() {
    try {
      if (plan) await onSubmit(plan);
    } catch (error) {
      if (refusalOf(error).code === 'conflict') check.again();
      throw error;
    }
  }

  function confirmDiscard() {
    openDialog(
      <FormDialog title="Discard your changes?" submit="Discard" grave onSubmit={() => onDiscard?.()}>
        <p>Nothing changes in the cell.</p>
      </FormDialog>,
    );
  }

  const discard = (
    <Button disabled={!onDiscard} onClick={confirmDiscard}>
      Discard changes
    </Button>
  );
  return (
    <Form submit={submit} onSubmit={send} disabled={!plan || !isValid(plan)} buttons={discard}>
      {children}
    </Form>
  );
}

export function MessageInput({ value, onChange }: { value?: string; onChange: (value?: string) => void }) {
  return (
    <TextInput
      label="Message"
      hint="Optional. It describes the release in the stack's history."
      value={value ?? ''}
      onChange={(text) => onChange(text || undefined)}
    />
  );
}
