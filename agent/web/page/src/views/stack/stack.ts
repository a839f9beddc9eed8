// What the parts of a stack's view derive from its overview.
import type { Schema } from '../../api';

export type Stack = Schema<'StackOverview'>;
export type Service = Schema<'StackService'>;
export type Release = Schema<'ReleaseItem'>;

export interface StackName {
  owner: string;
  name: string;
}

export const pathTo = ({ owner, name }: StackName) => ({ owner, name });

/** The name of a job without its stack's prefix. */
export function serviceName(stack: string, job: string): string {
  return job.startsWith(`${stack}-`) ? job.slice(stack.length + 1) : job;
}

/** The number of the release that the stack is on. After a rollback, this is not the latest one. */
export function currentRelease({ release }: Stack): number {
  return release.rolled_back_to ?? release.release;
}

export const hasEnded = (job: { state: string }) =>
  ['stopped', 'succeeded', 'finished', 'failed'].includes(job.state);

/** Whether starting the stack would start this service. */
export const isStopped = (service: Service) => service.state === 'stopped' && !service.pruned;

export const shortCommit = (commit: string) => commit.slice(0, 8);

/** The tasks that have a log, each with the name of its service. */
export function logTasks(services: Service[]) {
  return services.flatMap(({ service, tasks }) =>
    tasks
      .filter((task) => task.node || task.exit || hasEnded(task))
      .sort((a, b) => a.index - b.index)
      .map(({ owner, job, index, state }) => ({ owner, job, index, state, label: service })),
  );
}
