// An open update: its stages with a square for each task, and what can be decided.
import type { ComponentChildren } from 'preact';
import { ActionButton, changes } from '../actions';
import type { Control } from '../actions/plans';
import type { Schema } from '../api';
import { link } from '../lib/address';
import { ago, capital, duration, grouped, until, withCode } from '../lib/format';
import { Buttons, NameLink, classes } from '../ui';
import { Glyph } from './state';

type Progress = Schema<'UpdateProgress'>;

const STAGE_WORDS: Partial<Record<string, string>> = {
  running: 'under way',
  waiting: 'waits for a decision',
  todo: 'to come',
};
const TASK_WORDS: Partial<Record<string, string>> = { new: 'new version', old: 'old version' };
const GATE_WIDTH = 150;
const GATE_HEIGHT = 28;

function Stage({ update, stage }: { update: Progress; stage: Schema<'StageProgress'> }) {
  const { name, state, count, tasks } = stage;
  // The number of a stage includes the tasks of earlier stages.
  const heading = count < Number(/^(\d+) tasks\b/.exec(name)?.[1]) ? `up to ${name}` : name;
  return (
    <li class={classes(state === 'waiting' && 'gate', `n${Math.min(5, Math.ceil(count / 2))}`)}>
      <div class="stagename">
        <Glyph state={state === 'running' ? 'updating' : state} />
        <b>{heading}</b>
        <span class="faint">{count > 0 && `${grouped(stage.new)} of ${grouped(count)}`}</span>
      </div>
      <div class="squares">
        {tasks.map(({ index, state }) => (
          <a
            key={index}
            class={`sq ${state}`}
            href={link.task({ owner: update.owner, job: update.job, index })}
            title={`task ${index}: ${TASK_WORDS[state] ?? state}`}
          >
            {index}
          </a>
        ))}
        {count > tasks.length && tasks.length > 0 && '…'}
      </div>
      <p class="soft">{STAGE_WORDS[state] ?? state}</p>
    </li>
  );
}

/** The gate's metric over time, below or above its dashed limit. The newest value is at the right end. */
function GateGraph({ series: { figures, above, percent, step_ms } }: { series: Schema<'GateSeries'> }) {
  const low = Math.min(0, ...figures);
  const high = Math.max(1, above, ...figures);
  const last = figures.length - 1;
  const x = (i: number) => (GATE_WIDTH - 3 - ((last - i) * (GATE_WIDTH - 6)) / Math.max(11, last)).toFixed(1);
  const y = (value: number) =>
    (GATE_HEIGHT - 3 - ((GATE_HEIGHT - 6) * (value - low)) / (high - low)).toFixed(1);
  const line = `M${figures.map((figure, i) => `${x(i)} ${y(figure)}`).join('L')}`;
  const text = (value: number) => `${value / 1000}${percent ? '%' : ''}`;
  const span = duration(figures.length * step_ms);
  return (
    <svg class="spark" width={GATE_WIDTH} height={GATE_HEIGHT} role="img">
      <title>{`The last ${span}: at most ${text(Math.max(...figures))}, and the limit is ${text(above)}`}</title>
      <path class="floor" d={`M0 ${y(0)}H${GATE_WIDTH}`} />
      <path class="area" d={`${line}V${y(0)}H${x(0)}z`} />
      <path class="line limit" d={`M0 ${y(above)}H${GATE_WIDTH}`} />
      <path class="line used" d={line} />
      {figures.map(
        (figure, i) =>
          (figure > above || i === last) && (
            <circle key={i} class={figure > above ? 'm bad' : 'used'} cx={x(i)} cy={y(figure)} r="2" />
          ),
      )}
    </svg>
  );
}

function Term({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}

export function Update({ update }: { update: Progress }) {
  const job = { owner: update.owner, name: update.job };
  const { unavailable, needs_decision: waits, on_deadline: outcome, gate_series: series } = update;
  const tone = update.state === 'halted' ? 'bad' : waits ? 'wait' : 'soft';
  return (
    <section>
      <div class="head">
        <h2>
          <NameLink of={update} /> v{update.from} → v{update.to}
        </h2>
        <span class={tone}>{withCode(update.text)}</span>
        <span class="more faint">
          {update.by && `${update.by}, `}
          {ago(update.started)} ago
        </span>
      </div>
      <ol class="stages">
        {update.progress.map((stage, i) => (
          <Stage key={i} update={update} stage={stage} />
        ))}
      </ol>
      <div class="rollfoot">
        <dl class="inline">
          {update.gate && (
            <Term name="Gate">
              {series && <GateGraph series={series} />}
              {update.gate}
            </Term>
          )}
          <Term name="Unavailable">
            {unavailable.now}, at most {unavailable.max}
          </Term>
          {outcome && (
            <Term name="If nobody acts">
              {update.until && <>in {until(update.until)}: </>}
              {outcome}
            </Term>
          )}
        </dl>
        <Buttons>
          {update.verbs.map((verb, i) => (
            <ActionButton
              key={verb}
              label={capital(verb)}
              change={
                verb === 'rollback' ? changes.rollBack(job, 'job') : changes.control(verb as Control, job)
              }
              kind={verb === 'abort' ? 'grave' : waits && i === 0 ? 'main' : undefined}
            />
          ))}
        </Buttons>
      </div>
    </section>
  );
}
