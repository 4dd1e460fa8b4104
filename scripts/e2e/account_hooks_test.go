//go:build linux

package e2e

import (
	"fmt"
	"io"
	"net/netip"
	"net/textproto"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// hookExample returns the indented example that follows intro in the comment at the top of a hook.
func hookExample(t *testing.T, hook, intro string) string {
	t.Helper()
	_, text, _ := strings.Cut(hook, intro)
	_, text, _ = strings.Cut(text, "\n#\n")

	var example strings.Builder
	for line := range strings.Lines(text) {
		line, ok := strings.CutPrefix(line, "#     ")
		if !ok {
			break
		}
		example.WriteString(line)
	}

	if example.Len() == 0 {
		t.Fatalf("the hook has no example after %q", intro)
	}
	return example.String()
}

// A commandRunner is a mail server in whose root file system a test can run commands.
type commandRunner interface {
	Run(args ...string) ([]byte, error)
}

// accountHookHost is an MTA and a Dovecot on which the account hooks are set up as lock-account describes.
type accountHookHost struct {
	*rig
	server commandRunner
}

// sh runs a shell script with the given arguments in the mail server's root file system, and returns its output.
func (h accountHookHost) sh(script string, args ...string) string {
	h.t.Helper()
	out, err := h.server.Run(append([]string{"sh", "-ec", script, "sh"}, args...)...)
	if err != nil {
		h.t.Fatal(err)
	}
	return string(out)
}

// lock runs lock-account with a restrictive umask, and checks that it reports success.
func (h accountHookHost) lock(login string) {
	h.t.Helper()
	out := h.sh(`umask 077; /lock-account "$1" spam`, login)
	if want := "locked\n"; out != want {
		h.t.Fatalf("lock-account %s printed %q, want %q", login, out, want)
	}
}

// expectLockToFail checks that lock-account fails with a message that contains want.
func (h accountHookHost) expectLockToFail(login, want string) {
	h.t.Helper()
	out, err := h.server.Run("/lock-account", login)
	if err == nil {
		h.t.Errorf("lock-account %q succeeded, want an error", login)
	}
	what := fmt.Sprintf("lock-account %q", login)
	expectContains(h.t, what, string(out), want)
	expectLacks(h.t, what, string(out), "\nlocked")
}

// expectList checks the lines of the list of locked accounts, in sorted order.
func (h accountHookHost) expectList(want string) {
	h.t.Helper()
	if got := h.sh("sort /etc/dovecot/locked"); got != want {
		h.t.Errorf("the sorted list is %q, want %q", got, want)
	}
}

// expectPrivateList checks that only root and Dovecot can read a list of accounts.
func (h accountHookHost) expectPrivateList(path string) {
	h.t.Helper()
	if got, want := h.sh(`stat -c '%a %U:%G' "$1"`, path), "640 root:dovecot\n"; got != want {
		h.t.Errorf("mode and owner of %s are %q, want %q", path, got, want)
	}
}

// canSend reports whether the account can log in and submit a message.
func (h accountHookHost) canSend(login string) bool {
	o := lab.LegitimateOptions{Talk: longTimeouts, User: login, Password: "secret", To: []string{"user3@example.org"}}
	return h.sendMail(lab.Legitimate4, submissionAddr, o).Accepted == 1
}

// openIMAPSession logs in, and returns a function that waits until the server closes the connection.
func (h accountHookHost) openIMAPSession(login string) (awaitClose func()) {
	h.t.Helper()
	conn, err := h.topology.Net.Dial(h.t.Context(), lab.Legitimate4, netip.AddrPortFrom(submissionAddr.Addr(), 143))
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(waitTimeout))

	c := textproto.NewConn(conn)
	_ = c.PrintfLine("a LOGIN %s secret", login) // an error shows in the reply
	for line := ""; !strings.HasPrefix(line, "a OK"); {
		if line, err = c.ReadLine(); err != nil {
			h.t.Fatalf("IMAP login: %v", err)
		}
	}

	return func() {
		h.t.Helper()
		if _, err := io.Copy(io.Discard, c.R); os.IsTimeout(err) {
			h.t.Error("the IMAP session is still open")
		}
	}
}

// TestShippedHooksLockAndUnlockAccount runs lock-account and unlock-account with the setup that lock-account describes.
// The passdb of the users is a passwd-file, and accepts a login name in any case without normalizing it.
func TestShippedHooksLockAndUnlockAccount(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	tests := []struct {
		version string
		kind    lab.Kind
		extra   string // Dovecot settings that convert a login to lowercase only for the lookup of its password
	}{
		{
			version: "2.3",
			kind:    lab.KindDovecot,
			extra: "auth_username_format = %u\n" +
				"passdb {\n  driver = passwd-file\n  args = username_format=%Lu /etc/dovecot/users\n}\n",
		},
		{
			version: "2.4",
			kind:    lab.KindDovecot24,
			extra: "auth_username_format = %{user}\n" +
				"passdb passwd-file {\n  auth_username_format = %{user | lower}\n}\n",
		},
	}
	for _, tt := range tests {
		t.Run("Dovecot "+tt.version, func(t *testing.T) {
			// Enable the authentication cache, and let Dovecot accept any character in a login.
			d := daemon{
				kind:    tt.kind,
				logPath: syslogLog,
				options: lab.Options{
					Mailboxes: true,
					Extra:     tt.extra + "auth_cache_size = 1M\nauth_username_chars =\n",
				},
			}
			r := d.newRig(t)

			h := accountHookHost{r, r.mta.(*lab.Postfix)}
			h.installHooks(tt.version)
			h.testLockAndUnlock()
			h.testCallsForPeers()
			h.testUnusualInput()
		})
	}
}

// installHookScript creates the executable file /$1 with the contents $2.
const installHookScript = `printf %s "$2" >"/$1"; chmod 755 "/$1"`

// addLockedPassdbScript moves the passdb of the users to conf.d/10-auth.conf, and writes $1, the passdb of locked
// accounts, to a file that Dovecot reads after that one. It also adds a user with an apostrophe in its name.
const addLockedPassdbScript = `cd /etc/dovecot
mkdir conf.d
sed -n '/^passdb/,/^}/p' dovecot.conf >conf.d/10-auth.conf
sed -i '/^passdb/,/^}/d' dovecot.conf
echo '!include conf.d/*.conf' >>dovecot.conf
printf %s "$1" >conf.d/99-locked.conf
echo "o'brien@example.org:{PLAIN}secret" >>users`

// installHooks installs both hooks, and configures Dovecot with the examples in lock-account.
func (h accountHookHost) installHooks(dovecotVersion string) {
	for _, name := range []string{"unlock-account", "lock-account"} {
		contents := readFile(h.t, "../package/hooks/"+name)
		h.sh(installHookScript, name, contents)
	}

	// Follow the instructions at the top of lock-account.
	hook := h.sh("cat /lock-account")
	createListScript := hookExample(h.t, hook, "First create the list")
	h.sh("umask 077\n" + createListScript)
	h.expectPrivateList("/etc/dovecot/locked")
	lockedPassdb := hookExample(h.t, hook, "For Dovecot "+dovecotVersion)
	h.sh(addLockedPassdbScript, lockedPassdb)

	// The hook fails until the passdb of locked accounts is the first.
	h.expectLockToFail("user9@example.org", "first passdb")
	h.sh("cd /etc/dovecot/conf.d; mv 99-locked.conf 00-locked.conf")
	h.sh("/unlock-account user9@example.org; doveadm reload")
	h.eventually("users can send", func() bool {
		return h.canSend("USER1@example.org") && h.canSend("user2@example.org")
	})
}

// editListByHandScript locks user4 and user5 as a text editor might: with a byte order mark, a comment, CRLF line
// endings, spaces around a name, and no final newline.
const editListByHandScript = `
printf '\357\273\277# comment\r\n  user4@example.org \r\nuser5@example.org' >/etc/dovecot/locked
chown root:dovecot /etc/dovecot/locked
chmod 640 /etc/dovecot/locked`

// testLockAndUnlock locks and unlocks an account, using a list that was edited by hand.
func (h accountHookHost) testLockAndUnlock() {
	t := h.t

	// A lock closes the open sessions of the account, and applies to its name in any case.
	awaitClose := h.openIMAPSession("user1@example.org")
	h.sh(editListByHandScript)
	h.lock("User1@example.org")
	awaitClose()

	h.eventually("no smtpd uses the old passdbs", func() bool { return !h.canSend("user5@example.org") })
	postfix := h.mta.(*lab.Postfix)
	mustSucceed(t, postfix.Reload(t.Context())) // waits for the remaining smtpd processes to exit
	for login, want := range map[string]bool{
		"user1@example.org": false,
		"USER1@example.org": false,
		"user4@example.org": false, // locked by hand
		"user2@example.org": true,
	} {
		if got := h.canSend(login); got != want {
			t.Errorf("%s can send: %v, want %v", login, got, want)
		}
	}

	// An unlock preserves the other lines of the list, and its mode and group.
	h.sh("/unlock-account uSer1@example.org")
	h.expectList("# comment\nuser4@example.org\nuser5@example.org\n")
	h.eventually("the account is unlocked", func() bool { return h.canSend("user1@example.org") })
	h.expectPrivateList("/etc/dovecot/locked")
}

// testCallsForPeers makes the calls that the incidents of other nodes can cause. Their names may be unknown on this
// host, and a call may be repeated.
func (h accountHookHost) testCallsForPeers() {
	const listBefore = "# comment\nuser4@example.org\nuser5@example.org\n"

	// The first name has never logged in, and the others are not in the user database.
	logins := []string{"user7@example.org", "x+tag@example.net", "y"}
	h.sh(`for login; do /unlock-account "$login"; done`, logins...)
	h.expectList(listBefore)

	out := h.sh(`for login; do /lock-account "$login" & /lock-account "$login" & done 2>&1; wait`, logins...)
	if want := strings.Repeat("locked\n", 2*len(logins)); out != want {
		h.t.Errorf("two locks each of %q printed %q, want %q", logins, out, want)
	}
	h.expectList(listBefore + strings.Join(logins, "\n") + "\n")

	// One unlock reverses both locks.
	h.sh(`for login; do /unlock-account "$login"; done`, logins...)
	h.expectList(listBefore)

	// The delivery services look up the name "-" for every recipient, so it must never be in the list.
	h.expectLockToFail("-", "unsupported characters")
	h.expectList(listBefore)
}

// missingListScript deletes the list and runs unlock-account without it. It then leaves the lock file of a killed hook,
// which is a link to the ID of a process that does not exist.
const missingListScript = `rm /etc/dovecot/locked
/unlock-account user4@example.org
ln -s 999999999 /run/mxshield-account-hook.lock`

// concurrentHooksScript starts with a list of old0 to old4. It then unlocks each of those and locks each of -new0 to
// -new4 twice, all at the same time.
const concurrentHooksScript = `seq -f old%g 0 4 >/etc/dovecot/locked
for i in 0 1 2 3 4; do
	/lock-account -new$i &
	/unlock-account old$i &
	/lock-account -new$i &
done
wait`

// testUnusualInput runs the hooks with invalid logins, without a list, concurrently, and with an unreadable list.
func (h accountHookHost) testUnusualInput() {
	for _, login := range []string{"", "a\nuser2@example.org", "user2@example.org:x", "#a", "user*", "a "} {
		h.expectLockToFail(login, "unsupported characters")
	}

	// The list is missing, and a killed hook has left its lock file.
	h.sh(missingListScript)
	h.lock("o'brien@example.org")
	h.expectList("o'brien@example.org\n")
	h.expectPrivateList("/etc/dovecot/locked")

	// Concurrent hooks neither lose a change nor add a duplicate.
	h.sh(concurrentHooksScript)
	h.expectList("-new0\n-new1\n-new2\n-new3\n-new4\n")

	// Dovecot cannot read the list.
	h.sh("chmod 600 /etc/dovecot/locked")
	h.expectLockToFail("user2@example.org", "can read")
}

// checkUpdateHooksScript runs update_hooks with the hook in /new, first without a copy of it, and then with an unedited
// and an edited copy of the hook in /old. It fails unless only the unedited copy is replaced.
const checkUpdateHooksScript = `set -ex
. /common.sh
hook=/etc/mxshield/hooks/nft.sh

update_hooks /new
[ ! -e $hook ]

# An unedited copy is replaced, and keeps its mode.
install -D -m 750 /old/nft.sh $hook
update_hooks /new
cmp /new/nft.sh $hook
[ "$(stat -c %a $hook)" = 750 ]

# An edited copy is kept.
install /old/nft.sh $hook
echo '# my change' >>$hook
update_hooks /new
grep 'my change' $hook`

// TestUpgradeUpdatesUneditedHookCopy runs the packages' update_hooks on a copy of the previous release's nft.sh.
func TestUpgradeUpdatesUneditedHookCopy(t *testing.T) {
	testenv.Require(t, testenv.History)
	postfixRoot := requireRootFS(t, lab.KindPostfix)

	old, err := exec.Command("git", "show", previousRelease+":scripts/package/hooks/nft.sh").Output()
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{
		"common.sh":  readFile(t, "../package/common.sh"),
		"old/nft.sh": string(old),
		"new/nft.sh": readFile(t, "../package/hooks/nft.sh") + "# differs even if the hook has not changed\n",
	}

	if _, err := lab.RunInRoot(t.Context(), postfixRoot, files, checkUpdateHooksScript); err != nil {
		t.Errorf("update_hooks must replace only the unedited copy: %v", err)
	}
}
