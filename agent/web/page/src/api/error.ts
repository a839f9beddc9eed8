// Failed requests.
import type { Refusal } from './types';

export const UNREACHABLE: Refusal = { code: 'no_agent', message: 'the agent is not responding', hint: null };

/** What every request throws. */
export class ApiError extends Error implements Refusal {
  readonly code: string;
  readonly hint: string | null;
  override readonly cause: Refusal['cause'];

  constructor({ code, message, hint, cause }: Refusal) {
    super(message);
    this.code = code;
    this.hint = hint;
    this.cause = cause;
  }
}

/** Turns anything that was thrown into plain data that can be shown. */
export function refusalOf(error: unknown): Refusal {
  if (error instanceof ApiError)
    return { code: error.code, message: error.message, hint: error.hint, cause: error.cause };
  return { code: 'internal', message: error instanceof Error ? error.message : String(error), hint: null };
}

/** For `catch`: turns a refusal with this code into null. */
export function nullIf(code: string): (error: unknown) => null {
  return (error) => {
    if (refusalOf(error).code !== code) throw error;
    return null;
  };
}
