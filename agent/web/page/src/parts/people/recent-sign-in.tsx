// Admitting a node or an admin needs a recent sign-in. The user can renew it without leaving the form.
import { useRef, useState } from 'preact/hooks';
import { useSession } from '../../api';
import { navigate } from '../../lib/address';
import { now, ticks } from '../../lib/clock';
import { covey } from '../../lib/names';
import { useSelected } from '../../lib/observable';
import { Command, TextInput } from '../../ui';
import '../../css/people.css';

/** The agent allows ten minutes. The page's clock lags by a few seconds, and must not be the last to notice. */
const RECENT_MS = 10 * 60_000 - 10_000;
const CODE_IN_LINK = /#(?:signin|code)=[\da-f]{32}/;

/** Whether the agent would refuse with `sign_in_again`. */
export function useIsSignInOld(): boolean {
  const { signed_in } = useSession();
  return useSelected(ticks, () => signed_in !== null && now() - Date.parse(signed_in) > RECENT_MS);
}

/** `what` is the subject of a sentence, such as "Adding a node". */
export function SignInAgain({ what }: { what: string }) {
  const { user, browser } = useSession();
  const [text, setText] = useState('');
  const element = useRef<HTMLDivElement>(null);

  // The link may name another node, so only its code is used.
  function take(typed: string) {
    const code = CODE_IN_LINK.exec(typed)?.[0];
    setText(code ? '' : typed);
    if (!code) return;
    // This field is about to go away, and the focus must stay in the form.
    element.current?.closest('form')?.querySelector<HTMLElement>('[type=submit]')?.focus();
    navigate(code, { replace: true });
  }

  return (
    <div ref={element} class="sign-in-again">
      <p role="status">
        <b>Sign in again first.</b> {what} needs a sign-in from the last ten minutes, so that a page that was
        left open cannot give anyone lasting access.
      </p>
      {browser ? (
        <>
          <p>Get a new link from another admin, or on a machine where you are logged in:</p>
          <Command text="covey ui --link" />
          <p>Or as root on a node:</p>
          <Command text={covey('user', 'add', user, '--admin')} />
        </>
      ) : (
        <p>
          To get a new link, press Enter in the terminal where <code>covey ui</code> runs.
        </p>
      )}
      <TextInput
        label="Paste the new link here"
        hint="This form keeps what you have entered."
        value={text}
        onChange={take}
      />
    </div>
  );
}
