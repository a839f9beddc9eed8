// A release or a commit that has failed, with the ways out.
import type { ComponentChildren } from 'preact';
import { type Schema, mayChange } from '../../api';
import { link } from '../../lib/address';
import { ago, printable, sentence } from '../../lib/format';
import { LogExcerpt } from '../../parts/log';
import { MissingVariables } from '../../parts/missing-variables';
import { Glyph } from '../../parts/state';
import { Button, Buttons, type Children, ErrorNote, toast, useAction } from '../../ui';
import { followAgain } from './follow';
import { Sentences } from './notes';
import { RollBackButton } from './rollback';
import { type Stack, pathTo, shortCommit } from './stack';

/** In the text of a failed commit, this separates the cause from the last lines of the output. */
const OUTPUT_HEADING = '\nits last output:\n';

function Failure({ heading, beside, children }: { heading: string; beside: ComponentChildren } & Children) {
  return (
    <section class="failure" aria-label={heading}>
      <div class="what">
        <Glyph state="failed" />
        <h2>{heading}</h2>
        <span class="soft">{beside}</span>
      </div>
      {children}
    </section>
  );
}

/** The problems that `FailedRelease` and `FailedCommit` do not already show. */
export function otherProblems({ problems, release, git }: Stack) {
  const commit = git?.following?.failed?.commit;
  const isShown = ({ job, cause }: Schema<'Problem'>) =>
    job === release.failure?.job || (commit && cause.includes(shortCommit(commit)));
  return problems.filter((problem) => problem.kind !== 'update_failed' || !isShown(problem));
}

/** Which run of the task has failed the release. A rollback starts a new run, and a later one hides the failed one. */
function failedRun({ release, services }: Stack, job: string, index: number): 'newest' | 'previous' | null {
  const task = services.find(({ name }) => name === job)?.tasks.find((task) => task.index === index);
  if (!task) return null;
  if (task.version === release.versions[job]) return 'newest';
  const hasRunAgain = release.ended && task.since && Date.parse(task.since) > Date.parse(release.ended);
  return hasRunAgain ? null : 'previous';
}

export function FailedRelease({ stack }: { stack: Stack }) {
  const { release, state, failure, explanation, rolled_back_to, ended, has_source } = stack.release;
  if (!failure || state === 'done') return null;
  const task = { owner: stack.owner, job: failure.job, index: failure.index ?? 0 };
  const run = failedRun(stack, task.job, task.index);
  const canEdit = mayChange(stack.owner) && has_source;
  const outcome = state === 'rolled_back' ? ` and was rolled back` : '';
  return (
    <Failure heading={`Release ${release} failed${outcome}`} beside={ended && <>{ago(ended)} ago</>}>
      <p>
        {sentence(failure.cause.includes(failure.job) ? failure.cause : `${failure.job}: ${failure.cause}`)}
      </p>
      {run && <LogExcerpt task={task} previous={run === 'previous'} lines={8} />}
      {rolled_back_to !== null && <Sentences list={explanation.slice(1)} />}
      <Buttons>
        {state === 'failed' && stack.last_done !== null && <RollBackButton stack={stack} kind="main" />}
        <a class="button" href={link.task(task, { log: run === 'previous' ? run : null })}>
          Show the log
        </a>
        <a class="button" href={link.stack(stack, 'releases', { release })}>
          Show what changed
        </a>
        {canEdit && (
          <>
            {!stack.git?.following && (
              <a class="button" href={link.stack(stack, 'compose')}>
                Edit the Compose file
              </a>
            )}
            <a class="button" href={link.stack(stack, 'variables')}>
              Change variables
            </a>
          </>
        )}
      </Buttons>
    </Failure>
  );
}

export function FailedCommit({ stack }: { stack: Stack }) {
  const following = stack.git?.following;
  const { follower, missing_variables: missing } = stack.activity;
  const retry = useAction(async () => {
    if (following) await followAgain(stack, following);
    toast('The commit will be tried again');
  });
  if (!following?.failed || following.tried?.outcome === 'running') return null;
  const { commit, text, at_ms } = following.failed;
  // The failed release tells the same story.
  if (stack.release.failure && stack.release.commit && commit.startsWith(stack.release.commit)) return null;
  const [cause, ...output] = printable(text).split(OUTPUT_HEADING);
  const canChange = mayChange(stack.owner);
  // Following again also accepts a new key of the git host, which must not happen by accident.
  const canRetry = canChange && !stack.git?.preview_of && !following.trouble;
  const asksForVariables = canChange && missing.length > 0;
  return (
    <Failure heading={`Commit ${shortCommit(commit)} was not released`} beside={<>{ago(at_ms)} ago</>}>
      <p class="cause">{sentence(asksForVariables ? cause.split('\nhint:')[0] : cause)}</p>
      {asksForVariables ? (
        <MissingVariables stack={pathTo(stack)} names={missing} />
      ) : (
        <>
          {output.length > 0 && <pre class="excerpt">{output.join('\n')}</pre>}
          <ErrorNote error={retry.error} />
          <Buttons>
            {canRetry && (
              <Button pending={retry.pending} onClick={() => retry.run()}>
                Try the commit again
              </Button>
            )}
            {follower && (
              <a class="button" href={link.task({ ...follower, index: 0 })}>
                Show the whole log
              </a>
            )}
          </Buttons>
        </>
      )}
    </Failure>
  );
}
