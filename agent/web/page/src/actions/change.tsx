// The dialog before each change: what will happen, the equal command, and the button that applies it.
import { useEffect, useState } from 'preact/hooks';
import { type Loaded, refusalOf, useObstacle } from '../api';
import { capital, sentence } from '../lib/format';
import { covey, wordsOf } from '../lib/names';
import { Forecast } from '../parts/forecast';
import { Button, ErrorNote, FormDialog, Placeholder, TextInput, copy, openDialog, toast } from '../ui';
import { type Step, stepOf, stepsOf } from './commands';
import type { Plan } from './plans';
import { isPlaceholder } from './words';
import '../css/actions.css';

const TYPING_DELAY_MS = 250;

const lineOf = (steps: Step[]) => steps.map((step) => step.text).join(' && ');

/** The plans of exactly these steps: never those of arguments that the user has changed since. */
function usePlans(steps: Step[], attempt: number): Loaded<Plan[]> {
  const key = `${attempt} ${lineOf(steps)}`;
  const [result, setResult] = useState<Loaded<Plan[]> & { key: string }>();
  useEffect(() => {
    const preparations = steps.map((step) => step.prepare);
    if (!preparations.every((prepare) => prepare !== null)) return;
    let isCurrent = true;
    async function load(all: (() => Promise<Plan>)[]) {
      const loaded = await Promise.all(all.map((prepare) => prepare())).then(
        (data) => ({ data }),
        (error) => ({ error: refusalOf(error) }),
      );
      if (isCurrent) setResult({ ...loaded, key });
    }
    const timer = setTimeout(() => load(preparations), result ? TYPING_DELAY_MS : 0);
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
            {i + 1}. <code>{step.text}</code>
          </h3>
          {i < applied ? <p>Done.</p> : <PlanPreview plan={plans[i]} />}
        </div>
      ))}
    </>
  );
}

function Expected({ step }: { step: Step }) {
  const placeholder = step.args.find(isPlaceholder)?.split('=').at(-1);
  return (
    <p class="soft">
      {placeholder ? `Replace ${placeholder} with a value.` : `Expected: ${step.verb.input?.expected}`}
    </p>
  );
}

function Heading({ steps: [step, ...others] }: { steps: Step[] }) {
  if (others.length > 0) return <>Apply the fix</>;
  if (!step.subject) return <>{step.verb.label}</>;
  return (
    <>
      {capital(step.head.at(-2) ?? '')} <span class="mono">{step.subject}</span>
    </>
  );
}

function ChangeDialog({ given, remark }: { given: Step[]; remark?: string }) {
  const [first] = given;
  const input = given.length === 1 && first.verb.input;
  const [typed, setTyped] = useState<string>();
  const [attempt, setAttempt] = useState(0);
  /** After a failure, the steps that have succeeded are not repeated. */
  const [applied, setApplied] = useState(0);
  const steps = typed === undefined ? given : [stepOf([...first.head, ...wordsOf(typed)]) ?? first];
  const { data: plans, error } = usePlans(steps, attempt);
  const obstacle = useObstacle();
  const [isOutdated, setOutdated] = useState(false);
  const line = lineOf(steps);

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
      title={<Heading steps={given} />}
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
      {input && (
        <TextInput
          label={input.label}
          value={typed ?? first.text.slice(covey(...first.head).length).trim()}
          onChange={setTyped}
          onFocus={(event) => typed === undefined && event.currentTarget.select()}
          autofocus
        />
      )}
      <div class="change-preview" aria-live="polite">
        {plans && <Previews steps={steps} plans={plans} applied={applied} />}
        {!steps[0].prepare ? <Expected step={steps[0]} /> : !plans && !error && <Placeholder rows={2} />}
        {remark && typed === undefined && <p class="soft">{sentence(remark)}</p>}
        {obstacle ? <p class="bad">{obstacle}</p> : <ErrorNote error={error} />}
      </div>
      <code class="equal">{line}</code>
    </FormDialog>
  );
}

/**
 * Previews a command of `VERBS`, or several that are joined with `&&`, and applies it when the user confirms.
 * Build it with `covey()`, as in `covey('scale', nameOf(job), 3)`. `remark` is shown in the dialog.
 */
export function openChange(command: string, remark?: string) {
  const steps = stepsOf(command);
  if (steps) openDialog(<ChangeDialog given={steps} remark={remark} />);
  else copy(command);
}

interface ActionProps {
  command: string;
  label?: string;
  kind?: 'main' | 'grave';
  remark?: string;
}

/** Opens the dialog of a command. Nothing is shown if the page cannot carry it out, or the user may not. */
export function ActionButton({ command, label, kind, remark }: ActionProps) {
  const obstacle = useObstacle();
  const steps = stepsOf(command);
  if (!steps) return null;
  return (
    <Button
      kind={kind}
      disabled={obstacle !== null}
      title={obstacle ?? undefined}
      onClick={() => openChange(command, remark)}
    >
      {label ?? (steps.length > 1 ? 'Apply the fix' : steps[0].verb.label)}…
    </Button>
  );
}
