// Differences between two versions of jobs, and between two texts.
import '../css/diff.css';
import { structuredPatch } from 'diff';
import { Fragment } from 'preact';
import { useMemo } from 'preact/hooks';
import type { Schema } from '../api';
import { grouped, plural } from '../lib/format';
import { nameOf } from '../lib/names';
import { Note } from '../ui';

/** Comparing two long texts that have little in common would freeze the page. */
const COMPARE_TIMEOUT_MS = 500;
const CONTEXT_LINES = 3;

type JobDiff = Schema<'JobDiff'>;

function isUnchanged({ from, to, changed, tasks }: JobDiff): boolean {
  return from === to && !changed && tasks.every((task) => task.change === 'none');
}

function versionChange({ from, to }: JobDiff) {
  if (to == null) return <span class="wait">dropped</span>;
  if (from == null) return <span class="soft">new</span>;
  return <span class="soft">{from === to ? `stays at v${from}` : `v${from} → v${to}`}</span>;
}

/** What differs in each job, in a plan or in a past release. Unchanged jobs share one line. */
export function JobDiffs({ jobs }: { jobs: JobDiff[] }) {
  const unchanged = jobs.filter(isUnchanged);
  const changed = jobs.filter((job) => !isUnchanged(job));
  return (
    <ul class="job-diffs">
      {changed.map((job) => (
        <li key={nameOf(job)}>
          <b class="mono">{nameOf(job)}</b> {versionChange(job)}
          {job.changed && <code>{job.changed}</code>}
          {job.stages.length > 0 && job.tasks.length > 1 && (
            <p class="soft">Stages: {job.stages.join(', ')}, then the others.</p>
          )}
        </li>
      ))}
      {unchanged.length > 0 && (
        <li class="soft">
          {plural(unchanged.length, 'unchanged job')}: {unchanged.map(nameOf).join(', ')}
        </li>
      )}
    </ul>
  );
}

function DiffLine({ line }: { line: string }) {
  if (line.startsWith('+')) return <ins>{line}</ins>;
  if (line.startsWith('-')) return <del>{line}</del>;
  return <span>{line}</span>;
}

function compare(before: string, after: string) {
  const options = { context: CONTEXT_LINES, timeout: COMPARE_TIMEOUT_MS };
  return structuredPatch('', '', before, after, '', '', options)?.hunks;
}

/** The changed lines with their context, as in a patch. */
export function TextDiff({ before, after }: { before: string; after: string }) {
  const hunks = useMemo(() => compare(before, after), [before, after]);
  if (!hunks) return <Note>The texts differ too much to be compared here.</Note>;
  if (hunks.length === 0) return <Note>The texts are the same.</Note>;
  return (
    <pre class="text-diff">
      {hunks.map((hunk) => (
        <Fragment key={hunk.newStart}>
          <b>Line {grouped(hunk.newStart)}</b>
          {hunk.lines.map((line) => (
            <DiffLine line={line} />
          ))}
        </Fragment>
      ))}
    </pre>
  );
}

interface FileDiffsProps {
  before: Schema<'SourceFile'>[];
  after: Schema<'SourceFile'>[];
}

/** The differences of each file that was changed, added or removed. */
export function FileDiffs({ before, after }: FileDiffsProps) {
  const textIn = (files: typeof before, path: string) => files.find((file) => file.path === path)?.text ?? '';
  const paths = new Set([...after, ...before].map((file) => file.path));
  const changed = [...paths].filter((path) => textIn(before, path) !== textIn(after, path));
  if (changed.length === 0) return <Note>The files are the same.</Note>;
  return (
    <>
      {changed.map((path) => (
        <figure key={path} class="file-diff">
          <figcaption class="mono">{path}</figcaption>
          <TextDiff before={textIn(before, path)} after={textIn(after, path)} />
        </figure>
      ))}
    </>
  );
}
