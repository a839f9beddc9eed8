// Asks the cell about an edit, shortly after the user has stopped typing.
import { useEffect, useState } from 'preact/hooks';
import { type Loaded, UNREACHABLE, invalidate, refusalOf } from '../../api';

const TYPING_PAUSE_MS = 600;
const RETRY_INTERVAL_MS = 3000;
/** These errors say nothing about the edit, so the request is repeated. */
const TRANSIENT = [UNREACHABLE.code, 'unreachable', 'no_quorum', 'timeout'];

/** While a check is pending, `data` and `error` are about an earlier input. */
export interface Check<T> extends Loaded<T> {
  isPending: boolean;
  again: () => void;
}

/** Sends `input` whenever its content has changed. With the input null, nothing is checked. */
export function useCheck<Input, T>(
  input: Input | null,
  send: (input: Input, signal: AbortSignal) => Promise<T>,
): Check<T> {
  const [round, setRound] = useState(0);
  const [result, setResult] = useState<Loaded<T> & { key?: string }>({});
  const key = JSON.stringify([input, round]);

  useEffect(() => {
    if (input === null) return setResult({});
    const stale = new AbortController();
    let timer = setTimeout(run, TYPING_PAUSE_MS, input);

    async function run(input: Input) {
      const loaded: Loaded<T> = await send(input, stale.signal).then(
        (data) => ({ data }),
        (error) => ({ error: refusalOf(error) }),
      );
      if (stale.signal.aborted) return;
      const isTransient = TRANSIENT.includes(loaded.error?.code ?? '');
      // The last response has the fields of the missing variables, in which the user may be typing.
      setResult((last) => ({ data: isTransient ? last.data : undefined, ...loaded, key }));
      if (isTransient) timer = setTimeout(run, RETRY_INTERVAL_MS, input);
      // Reading the definition again shows what somebody else has changed.
      if (loaded.error?.code === 'conflict') invalidate();
    }

    return () => {
      clearTimeout(timer);
      stale.abort();
    };
  }, [key]);

  const again = () => setRound((last) => last + 1);
  if (input === null) return { isPending: false, again };
  return { data: result.data, error: result.error, isPending: result.key !== key, again };
}
