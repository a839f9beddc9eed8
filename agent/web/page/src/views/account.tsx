// The signed-in user, their browsers, and the settings of this browser.
import { post, useSession } from '../api';
import { isUtc } from '../lib/clock';
import { ago, until } from '../lib/format';
import { useObserved } from '../lib/observable';
import { Browsers, SignOutDialog } from '../parts/people/browsers';
import { SignInLink, useNextDialog } from '../parts/people/credentials';
import { SignInAgain, useIsSignInOld } from '../parts/people/recent-sign-in';
import {
  Button,
  Buttons,
  Columns,
  Facts,
  FormDialog,
  InfoDialog,
  Note,
  Section,
  Select,
  Tags,
  Title,
  openDialog,
} from '../ui';
import { setTheme, showKeys, switchZone, theme } from '../ui/keys';

const THEMES = [
  ['', 'Same as the system'],
  ['light', 'Light'],
  ['dark', 'Dark'],
] as const;

const ZONES = [
  ['local', 'Local time'],
  ['utc', 'UTC'],
] as const;

function OwnLinkDialog() {
  const { is_admin } = useSession();
  const mustSignIn = useIsSignInOld() && is_admin;
  const showNext = useNextDialog();

  async function create() {
    const made = await post('/v1/sign-in/links');
    showNext(
      <InfoDialog title="Open this link in the other browser">
        <SignInLink {...made} />
      </InfoDialog>,
    );
  }

  return (
    <FormDialog
      title="Link for another browser"
      submit="Create the link"
      disabled={mustSignIn}
      onSubmit={create}
    >
      <p>Anyone who has the link can sign in as you. It replaces any link of yours that is still unused.</p>
      {mustSignIn && <SignInAgain what="A link for an admin" />}
    </FormDialog>
  );
}

function Settings() {
  return (
    <Section heading="Settings of this browser">
      <div class="form account-settings">
        <Select label="Theme" options={THEMES} value={useObserved(theme)} onChange={setTheme} />
        <Select
          label="Times"
          options={ZONES}
          value={useObserved(isUtc) ? 'utc' : 'local'}
          onChange={switchZone}
        />
        <Buttons>
          <Button onClick={showKeys}>Keyboard shortcuts</Button>
        </Buttons>
      </div>
    </Section>
  );
}

export default function AccountView() {
  const { user, is_admin, read_only, browser, signed_in, expires, grants } = useSession();
  const role = is_admin ? 'an admin' : 'a user';
  // Root exists only on the sockets of nodes, so no browser can sign in as root.
  const isRoot = user === 'root';
  return (
    <>
      <Title
        heading="Your account"
        lead={
          <>
            You are <code>{user}</code>, {role}
            {read_only && (browser ? ' who may only look' : ', and this page may only look')}.
          </>
        }
      >
        <Buttons>
          {!read_only && !isRoot && (
            <Button onClick={() => openDialog(<OwnLinkDialog />)}>Link for another browser</Button>
          )}
          <Button kind="grave" onClick={() => openDialog(<SignOutDialog />)}>
            Sign out
          </Button>
        </Buttons>
      </Title>
      <Columns narrow aside={<Settings />}>
        <Section heading="This session">
          <Facts
            list={[
              ['Signed in', signed_in && <>{ago(signed_in)} ago</>],
              ['With', browser ? 'a sign-in link' : <code>covey ui</code>],
              ['Expires', expires && <>in {until(expires)}</>],
              ['Rights', grants.length > 0 && <Tags list={grants} />],
            ]}
          />
        </Section>
        <Section heading="Your browsers">
          {isRoot ? (
            <Note>
              A browser cannot sign in as root. To get a link, add an admin for yourself under Users.
            </Note>
          ) : (
            <Browsers user={user} />
          )}
        </Section>
      </Columns>
    </>
  );
}
