// Signing in with a link, and what is shown without a session.
import { useEffect, useState } from 'preact/hooks';
import { type Loaded, UNREACHABLE, refusalOf } from '../api';
import { checkSignIn, signIn } from '../api/session';
import { signInCode } from '../lib/address';
import { CloseButton, Closer, Dialog } from './dialog';
import { Button, Buttons, Form } from './form';
import { Empty, ErrorNote, Placeholder } from './layout';
import { Command } from './toast';

const dismiss = () => signInCode.set(null);

function HowToGetLink() {
  return (
    <>
      <p>If you have the command line, this prints a link:</p>
      <Command text="covey ui" />
      <p>
        Otherwise, make one under your account in a browser that is signed in, or ask an admin. They get one
        on the Users page, or with:
      </p>
      <Command text="covey user add NAME" />
    </>
  );
}

export function SessionEnded() {
  return (
    <Empty
      heading="This page needs a new link"
      lead="Its link was used before, or its session has ended. If you open the new link in this tab, your edits are kept."
    >
      <HowToGetLink />
    </Empty>
  );
}

/** Only the button uses the link up, so a chat program that previews the link does no harm. */
export function SignIn({ code, isSignedIn }: { code: string; isSignedIn: boolean }) {
  const [{ data: user, error }, setChecked] = useState<Loaded<string>>({});
  const check = () =>
    checkSignIn(code).then(
      (data) => setChecked({ data }),
      (error) => setChecked({ error: refusalOf(error) }),
    );
  useEffect(() => void check(), [code]);

  const heading = user ? `Sign in as ${user}` : error ? 'Cannot sign in with this link' : 'Checking the link';
  const cancel = isSignedIn && <CloseButton label="Cancel" />;
  const isTemporary = error && [UNREACHABLE.code, 'unreachable', 'no_quorum', 'busy'].includes(error.code);
  const body = user ? (
    <Form submit="Sign in" onSubmit={() => signIn(code).then(dismiss)} buttons={cancel}>
      <p class="soft">This browser stays signed in for 30 days. The link works only once.</p>
    </Form>
  ) : (
    <>
      {error ? <ErrorNote error={error} /> : <Placeholder rows={1} />}
      {error && !isTemporary && <HowToGetLink />}
      <Buttons>
        {isTemporary && <Button onClick={check}>Try again</Button>}
        {cancel}
      </Buttons>
    </>
  );
  if (!isSignedIn) return <Empty heading={heading}>{body}</Empty>;
  return (
    <Closer.Provider value={dismiss}>
      <Dialog title={heading}>{body}</Dialog>
    </Closer.Provider>
  );
}
