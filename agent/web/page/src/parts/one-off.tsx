// Runs one command with the image, settings and volumes of a job, and shows its output.
import '../css/operate.css';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import {
  type Refusal,
  type Schema,
  del,
  get,
  mayChange,
  nullIf,
  post,
  refusalOf,
  useFollowed,
  usePolled,
} from '../api';
import { capital, printable, sentence } from '../lib/format';
import { warnBeforeLeaving } from '../lib/leaving';
import { covey, nameOf, outsideQuotes, wordsOf } from '../lib/names';
import {
  Button,
  Buttons,
  CloseButton,
  Command,
  Dialog,
  ErrorNote,
  Form,
  InfoDialog,
  TextInput,
  openDialog,
  useAction,
} from '../ui';
import { Glyph, hasEnded } from './state';

const STATE_INTERVAL_MS = 500;
const MAX_LINES = 2000;
const MAX_OUTPUT_LENGTH = 200_000;
const LOGS = '/v1/jobs/{owner}/{name}/tasks/{index}/logs';

type Job = { owner: string; name: string };
type Details = Schema<'JobDetails'>;

/** The end of a command's output. */
class Output {
  text = '';
  isCut = false;

  add({ text, lost }: Schema<'LogPart'>) {
    const all = this.text + text;
    this.isCut ||= lost > 0 || all.length > MAX_OUTPUT_LENGTH;
    this.text = all.slice(-MAX_OUTPUT_LENGTH);
  }
}

/** Stops and deletes the job. A failure gets its own dialog, because the command's dialog may be closed. */
async function remove(job: Job) {
  try {
    await post('/v1/jobs/{owner}/{name}/stop', { path: job }).catch(nullIf('not_found'));
    await del('/v1/jobs/{owner}/{name}', { path: job }).catch(nullIf('not_found'));
  } catch (error) {
    openDialog(
      <InfoDialog title={`The job ${nameOf(job)} was not removed`}>
        <ErrorNote error={refusalOf(error)} />
        <p>If its command has not ended, it keeps running for up to 24 hours. This stops and removes it:</p>
        <Command text={covey('rm', '--force', nameOf(job))} />
      </InfoDialog>,
    );
  }
}

function isOver({ state, tasks }: Details): boolean {
  return hasEnded(state) && !tasks.some((task) => ['starting', 'running', 'stopping'].includes(task.state));
}

/** The state whose glyph is shown, and what to say about the command. */
function describe(job?: Details): [string, string] {
  if (!job) return ['starting', 'running'];
  const task = job.tasks.at(0);
  const reason = task?.reason ?? job.reason;
  if (job.state === 'stopped') return isOver(job) ? ['stopped', 'stopped'] : ['stopping', 'stopping'];
  if (!isOver(job)) {
    const isHeldUp = reason && task?.state !== 'running';
    return isHeldUp ? ['pending', `not started yet: ${reason}`] : ['starting', 'running'];
  }
  const exit = task?.exit;
  const hasExited = exit?.cause === 'exited' && exit.code !== null;
  return [
    job.state,
    hasExited ? `exited with code ${exit.code}` : `${job.state}: ${reason ?? 'no exit code'}`,
  ];
}

function OutputView({ output }: { output?: Output }) {
  const element = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  const text = printable(output?.text ?? '');
  useLayoutEffect(() => {
    if (isAtEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [text]);
  // The form that had the focus is gone.
  useEffect(() => element.current?.focus(), []);
  const isCut = output?.isCut || text.split('\n', MAX_LINES + 1).length > MAX_LINES;
  return (
    <>
      {isCut && <p class="soft">The output is long, so its beginning may be missing.</p>}
      <pre
        ref={element}
        class="one-off-output"
        role="log"
        aria-label="Output"
        tabIndex={0}
        onScroll={({ currentTarget: box }) =>
          (isAtEnd.current = box.scrollTop + box.clientHeight > box.scrollHeight - 4)
        }
      >
        {text}
      </pre>
    </>
  );
}

/** Follows the job until it has ended and its output has been read. Removes the job then, or when it is unmounted. */
function useRun(job: Job) {
  const [result, setResult] = useState<{ details: Details; output: Output }>();
  const [readError, setReadError] = useState<Refusal>();
  const isRemoved = useRef(false);
  const polled = usePolled(
    '/v1/jobs/{owner}/{name}',
    result ? null : { path: job, intervalMs: STATE_INTERVAL_MS },
  );
  const details = result?.details ?? polled.data;
  const task = details?.tasks.at(0);
  const log = { path: { ...job, index: 0 }, query: { tail: MAX_LINES } };
  const hasLog = Boolean(task?.node) && task?.state !== 'pending' && task?.state !== 'starting';
  const live = useFollowed(LOGS, hasLog && !result ? log : null, Output).data;
  const latest = useRef(live);
  latest.current = live ?? latest.current;
  const hasFinished = details !== undefined && isOver(details);

  function removeOnce() {
    if (!isRemoved.current) remove(job);
    isRemoved.current = true;
  }

  // The stream may be behind, and the log is deleted with the job.
  async function finish(ended: Details) {
    try {
      const whole = await get(LOGS, log).catch(nullIf('not_found'));
      const output = whole ? new Output() : (latest.current ?? new Output());
      for (const part of whole?.items ?? []) output.add(part);
      setResult({ details: ended, output });
      removeOnce();
    } catch (error) {
      setReadError({ ...refusalOf(error), hint: 'the output may be incomplete' });
    }
  }

  useEffect(() => void (hasFinished && finish(details)), [hasFinished]);
  useLayoutEffect(() => (hasFinished ? undefined : warnBeforeLeaving()), [hasFinished]);
  useLayoutEffect(() => removeOnce, []);
  const error = readError ?? polled.error;
  return { details, output: result?.output ?? latest.current, error, hasFinished };
}

function Run({ job, line, onAgain }: { job: Job; line: string; onAgain: () => void }) {
  const { details, output, error, hasFinished } = useRun(job);
  const stop = useAction(() => post('/v1/jobs/{owner}/{name}/stop', { path: job }));
  const [state, text] = describe(details);
  return (
    <>
      <Command text={line} />
      <OutputView output={output} />
      <p class="error" role="status">
        <Glyph state={state} /> {sentence(capital(text))}
        {!hasFinished && <span class="soft"> Closing this dialog stops the command.</span>}
      </p>
      <ErrorNote error={stop.error ?? error} />
      <Buttons>
        {hasFinished ? (
          <Button onClick={onAgain}>Run another command</Button>
        ) : (
          <Button kind="grave" pending={stop.pending} onClick={() => stop.run()}>
            Cancel
          </Button>
        )}
        <CloseButton />
      </Buttons>
    </>
  );
}

/** Why a line would not do what it does in a shell, or null. */
function objectionTo(line: string): string | null {
  const bare = outsideQuotes(line);
  if (/['"\\]/.test(bare)) return 'A quote is not closed.';
  const special = /[|&;<>`$]/.exec(bare)?.[0];
  return special ? `${special} needs a shell. Write sh -c '…', or put it in quotes.` : null;
}

function RunDialog({ job }: { job: Job }) {
  const [line, setLine] = useState('');
  const [started, setStarted] = useState<Job>();
  const isShown = useRef(true);
  useLayoutEffect(() => () => void (isShown.current = false), []);
  const command = wordsOf(line);

  async function start() {
    const objection = objectionTo(line);
    if (objection) throw new Error(objection);
    const path = { owner: job.owner, name: job.name };
    const { owner, job: name } = await post('/v1/jobs/{owner}/{name}/run', { path, body: { command } });
    if (isShown.current) setStarted({ owner, name });
    else remove({ owner, name });
  }

  return (
    <Dialog title={`Run a command in ${nameOf(job)}`} kind="wide">
      {started ? (
        <Run job={started} line={line} onAgain={() => setStarted(undefined)} />
      ) : (
        <CommandForm line={line} onChange={setLine} onSubmit={start} />
      )}
    </Dialog>
  );
}

interface CommandFormProps {
  line: string;
  onChange: (line: string) => void;
  onSubmit: () => unknown;
}

function CommandForm({ line, onChange, onSubmit }: CommandFormProps) {
  const element = useRef<HTMLDivElement>(null);
  // `autofocus` applies only when the dialog opens, and the form also returns after a run.
  useLayoutEffect(() => element.current?.querySelector('input')?.focus(), []);
  return (
    <div ref={element}>
      <Form submit="Run" onSubmit={onSubmit} disabled={!line.trim()} buttons={<CloseButton label="Cancel" />}>
        <TextInput
          label="Command"
          hint="It runs once in a new task, with the job's image, variables and volumes, and without input. In a stack, it follows the image's entry point."
          class="mono"
          value={line}
          onChange={onChange}
          autofocus
        />
      </Form>
    </div>
  );
}

export function RunCommandButton({ job }: { job: Job }) {
  if (!mayChange(job.owner)) return null;
  return <Button onClick={() => openDialog(<RunDialog job={job} />)}>Run a command</Button>;
}
