// The dialog before each change: what will happen, the equal command, and the button that applies it.
import { useEffect, useState } from 'preact/hooks';
import { type Loaded, refusalOf, useObstacle } from '../api';
import { sentence } from '../lib/format';
import { covey } from '../lib/names';
import { Forecast } from '../parts/forecast';
import { Button, ErrorNote, FormDialog, Placeholder, TextInput, copy, openDialog, toast } from '../ui';
import type { Change, Step } from './changes';
import type { Plan } from './plans';
import '../css/actions.css';

const TYPING_DELAY_MS = 250;

/** What the dialog shows until the user types other values. */
interface Suggestion {
  command?: string;
  text: string;
}

const lineOf = (steps: Step[]) => steps.map((step) => covey(...step.words)).join(' && ');

/** The plans of exactly these steps: never those of arguments that the user has changed since. */
function usePlans(steps: Step[], attempt: number): Loaded<Plan[]> {
  const key = `${attempt} ${lineOf(steps)}`;
  const [result, setResult] = useState<Loaded<Plan[]> & { key: string }>();
  useEffect(() => {
    if (steps.length === 0) return;
    let isCurrent = true;
    async function load() {
      const loaded = await Promise.all(steps.map((step) => step.prepare())).then(
        (data) => ({ data }),
        (error) => ({ error: refusalOf(error) }),
      );
      if (isCurrent) setResult({ ...loaded, key });
    }
    const timer = setTimeout(load, result ? TYPING_DELAY_MS : 0);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [key]);
  return result?.key === key ? result : {};
}

function PlanPreview({ plan: { effect, details, forecast } }: { plan: Plan }) {
  return (
    <>
      {effect && <p>{effect}</p>}
      {details}
      {forecast && <Forecast answer={forecast} />}
    </>
  );
}

function Previews({ steps, plans, applied }: { steps: Step[]; plans: Plan[]; applied: number }) {
  if (steps.length === 1) return <PlanPreview plan={plans[0]} />;
  return (
    <>
      <p class="soft">The steps run in this order. Each preview shows the effect of that step alone.</p>
      {steps.map((step, i) => (
        <div key={i} class="step">
          <h3>
            {i + 1}. <code>{lineOf([step])}</code>
          </h3>
          {i < applied ? <p>Done.</p> : <PlanPreview plan={plans[i]} />}
        </div>
      ))}
    </>
  );
}

function Heading({ changes: [{ label, subject }, ...others] }: { changes: Change[] }) {
  if (others.length > 0) return <>Apply the fix</>;
  return (
    <>
      {label} <span class="mono">{subject}</span>
    </>
  );
}

const initialTexts = (change: Change) => change.form?.fields.map((field) => field.initial) ?? [];

function ChangeDialog({ changes, suggestion }: { changes: Change[]; suggestion?: Suggestion }) {
  const form = changes.length === 1 ? changes[0].form : undefined;
  const [typed, setTyped] = useState<string[]>();
  const texts = typed ?? initialTexts(changes[0]);
  const [attempt, setAttempt] = useState(0);
  /** After a failure, the steps that have succeeded are not repeated. */
  const [applied, setApplied] = useState(0);
  const completed = changes.map((change) =>
    change.complete(typed?.map((text) => text.trim()) ?? initialTexts(change)),
  );
  const steps = completed.every((step) => step !== null) ? completed : [];
  const { data: plans, error } = usePlans(steps, attempt);
  const obstacle = useObstacle();
  const [isOutdated, setOutdated] = useState(false);
  const suggested = typed === undefined ? suggestion : undefined;
  const line = suggested?.command ?? lineOf(steps);

  async function apply() {
    let hasChanged = applied > 0;
    try {
      for (const plan of plans?.slice(applied) ?? []) {
        hasChanged = (await plan.apply()).changed || hasChanged;
        setApplied((count) => count + 1);
      }
    } catch (error) {
      setOutdated(refusalOf(error).code === 'conflict');
      throw error;
    }
    toast(
      <>
        {hasChanged ? 'Done' : 'Nothing had to change'}: <code>{line}</code>
      </>,
    );
  }

  function previewAgain() {
    setOutdated(false);
    setAttempt(attempt + 1);
  }

  return (
    <FormDialog
      // A new preview discards the error of the last attempt.
      key={attempt}
      title={<Heading changes={changes} />}
      submit="Apply"
      onSubmit={apply}
      disabled={!plans || obstacle !== null}
      buttons={
        <>
          {(error || isOutdated) && <Button onClick={previewAgain}>Preview again</Button>}
          <Button data-copy={line} onClick={() => copy(line)}>
            Copy the command
          </Button>
        </>
      }
    >
      {form?.fields.map(({ label }, i) => (
        <TextInput
          key={label}
          label={label}
          value={texts[i]}
          onChange={(text) => setTyped(texts.with(i, text))}
          onFocus={(event) => typed === undefined && event.currentTarget.select()}
          autofocus={i === 0}
        />
      ))}
      <div class="change-preview" aria-live="polite">
        {plans && <Previews steps={steps} plans={plans} applied={applied} />}
        {steps.length === 0 ? (
          <p class="soft">Expected: {form?.expected}</p>
        ) : (
          !plans && !error && <Placeholder rows={2} />
        )}
        {suggested?.text && <p class="soft">{sentence(suggested.text)}</p>}
        {obstacle ? <p class="bad">{obstacle}</p> : <ErrorNote error={error} />}
      </div>
      <code class="equal">{line}</code>
    </FormDialog>
  );
}

/** Previews one change or several, and applies them when the user confirms. */
export function openChange(change: Change | Change[], suggestion?: Suggestion) {
  openDialog(<ChangeDialog changes={[change].flat()} suggestion={suggestion} />);
}

interface ActionProps {
  change: Change | Change[];
  label?: string;
  kind?: 'main' | 'grave';
  suggestion?: Suggestion;
}

/** Opens the dialog of a change. Nothing is shown if the user may not make it. */
export function ActionButton({ change, label, kind, suggestion }: ActionProps) {
  const obstacle = useObstacle();
  const changes = [change].flat();
  if (!changes.every((one) => one.isAllowed)) return null;
  return (
    <Button
      kind={kind}
      disabled={obstacle !== null}
      title={obstacle ?? undefined}
      onClick={() => openChange(changes, suggestion)}
    >
      {label ?? (changes.length > 1 ? 'Apply the fix' : changes[0].label)}…
    </Button>
  );
}
