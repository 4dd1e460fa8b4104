//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// packages makes the packages of this tree once, and returns their folder.
var packages = sync.OnceValues(func() (string, error) {
	dir := filepath.Join(binaries, "packages")
	out, err := exec.Command("make", "-s", "-C", "../..", "packages", "PACKAGES="+dir, "ARCHES="+runtime.GOARCH, "KINDS=deb rpm").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("make packages: %w\n%s", err, tailOf(out, 2000))
	}
	return dir, nil
})

// bootDebian starts a Debian with its own Postfix, as its installer leaves them. more are further files, path in there -> here.
func bootDebian(t *testing.T, kind lab.Kind, more map[string]string) *machine {
	t.Helper()
	if binaries == "" {
		t.Skip("skipped: " + why)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	root, err := lab.Root(ctx, lab.CacheDir(), kind, func(s string) { t.Log(s) })
	if err != nil {
		t.Skip("skipped: ", err)
	}
	dir, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for _, ext := range []string{"deb", "rpm"} {
		found, _ := filepath.Glob(filepath.Join(dir, "*."+ext))
		if len(found) != 1 {
			t.Fatalf("packages of the kind %s: %q", ext, found)
		}
		files["/root/package."+ext] = found[0]
	}
	for path, from := range more {
		files[path] = from
	}
	m := &machine{rig: bareRig(t, noLog)}
	m.sd, err = lab.StartSystemd(t.Context(), m.top.MX[0], filepath.Join(m.dir, "systemd"), lab.SystemdOptions{
		Root: root, Wants: []string{"postfix.service"}, Copy: files,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := m.sd.Run("journalctl", "--no-pager", "-n", "60")
			t.Logf("the journal:\n%s", out)
		}
	})
	m.eventually("Postfix answers", func() bool { return !m.timesOut(lab.Honest4, mx) })
	return m
}

// attack goes on until the attacker is dropped.
func (m *machine) attack(from netip.Addr) {
	m.t.Helper()
	m.eventually(from.String()+" is dropped", func() bool {
		lab.Dictionary(m.t.Context(), m.top.Net, from, mx, lab.DictionaryOptions{Domain: "mx1.example.org"})
		return m.timesOut(from, mx)
	})
	if m.timesOut(lab.Honest4, mx) {
		m.t.Error("a friend is dropped too")
	}
}

// knocking sends packets of a blocked source while f runs: none may pass.
func (m *machine) knocking(from netip.Addr, f func()) {
	m.t.Helper()
	ctx, stop := context.WithCancel(m.t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() {
		all, err := lab.KnockUntil(ctx, m.top.Net, from, mx, 10*time.Millisecond)
		if at := lab.Opened(all); err == nil && !at.IsZero() {
			err = fmt.Errorf("a packet of a blocked source passed at %s", at)
		}
		if err == nil && len(all) == 0 {
			err = fmt.Errorf("no packet was sent")
		}
		done <- err
	}()
	f()
	stop()
	if err := <-done; err != nil {
		m.t.Error(err)
	}
}

// apt runs apt-get as a script would: nobody can answer a question.
func (m *machine) apt(args ...string) string {
	m.t.Helper()
	return m.run(append([]string{"apt-get", "-y"}, args...)...)
}

// remains are the files and folders that are left of mxshield, but for those that a test has put there, and logs.
func (m *machine) remains() string {
	m.t.Helper()
	return m.run("sh", "-c", `find / /sys/fs/bpf -xdev -iname '*mxshield*' ! -path '/root/*' ! -path '/var/log/*' ! -path '/proc/*'; grep -h mxshield /etc/group /etc/passwd || true`)
}

// helpdesk switches on the page for the helpdesk, and lets an address in as the web server of somebody who is logged in.
func (m *machine) helpdesk() {
	m.t.Helper()
	if state := m.run("systemctl", "show", "-P", "UnitFileState", "mxshield-web"); state != "disabled" {
		m.t.Errorf("the page for the helpdesk is %s", state)
	}
	m.run("systemctl", "enable", "--now", "mxshield-web")
	request := func(text string) string {
		const send = `$s = IO::Socket::UNIX->new("/run/mxshield-web/web.sock") or die $!; print $s $ARGV[0]; print <$s>`
		out, _ := m.sd.Run("setpriv", "--reuid", "www-data", "--clear-groups", "perl", "-MIO::Socket::UNIX", "-e", send, text)
		return string(out)
	}
	post := func(path, role, form string) string {
		return request(fmt.Sprintf("POST %s HTTP/1.0\r\nHost: mx1.example.org\r\nMxshield-Role: %s\r\nMxshield-User: alice\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: %d\r\n\r\n%s", path, role, len(form), form))
	}
	const done = "303 See Other"
	m.eventually("the page lets an address in", func() bool {
		return strings.Contains(post("/let-in", "helpdesk", "prefix=198.18.9.9&for=30d&ticket=4711"), done)
	})
	if got := request("GET / HTTP/1.0\r\nMxshield-Role: helpdesk\r\nMxshield-User: alice\r\n\r\n"); !strings.Contains(got, "The shield is on") {
		m.t.Errorf("the page does not say how things are:\n%s", got)
	}
	// A member of the group needs no flag to ask on the helpdesk's socket.
	if why := m.run("setpriv", "--reuid", "nobody", "--regid", "mxshield-desk", "--clear-groups", "mxshieldctl", "why", "--long", "198.18.9.9"); !strings.Contains(why, "ticket 4711") || !strings.Contains(why, `for "alice"`) || !strings.Contains(why, "mxshield-web (uid") {
		m.t.Errorf("the history does not say who let it in:\n%s", why)
	}
	const form = "prefix=198.18.9.8&for=1d&note=x"
	if got := post("/block", "admin", form); !strings.Contains(got, "this page may not ask the agent") {
		m.t.Errorf("an admin blocks before the page has the right:\n%s", got)
	}
	m.run("usermod", "-aG", "mxshield", "mxshield-web")
	m.run("systemctl", "restart", "mxshield-web")
	m.eventually("an admin blocks", func() bool { return strings.Contains(post("/block", "admin", form), done) })
}

// blockedSender switches on the page for blocked senders, and opens the link of one.
func (m *machine) blockedSender(from netip.Addr) {
	m.t.Helper()
	m.run("sh", "-c", "echo 'blocked_page: https://mx1.example.org/blocked/' >>/etc/mxshield/mxshield.yaml")
	m.run("systemctl", "restart", "mxshield-agent")
	m.run("systemctl", "enable", "--now", "mxshield-sender")
	_, link, _ := strings.Cut(m.run("mxshieldctl", "why", from.String()), "https://mx1.example.org")
	link, _, _ = strings.Cut(link, " ")
	const open = `$s = IO::Socket::UNIX->new("/run/mxshield-sender/web.sock") or die $!; print $s "GET $ARGV[0] HTTP/1.0\r\n\r\n"; print <$s>`
	var got []byte
	m.eventually("the page tells why", func() bool {
		got, _ = m.sd.Run("setpriv", "--reuid", "www-data", "--clear-groups", "perl", "-MIO::Socket::UNIX", "-e", open, link)
		return strings.Contains(string(got), "We refuse mail from "+from.String())
	})
	if strings.Contains(string(got), "<button") {
		m.t.Errorf("an attacker may let himself in:\n%s", got)
	}
	// Its user can do nothing else.
	for _, socket := range []string{"control", "desk"} {
		if out, err := m.sd.Run("runuser", "-u", "mxshield-sender", "--", "mxshieldctl", "--socket", "/run/mxshield/"+socket+".sock", "status"); err == nil {
			m.t.Errorf("%s.sock answers:\n%s", socket, out)
		}
	}
}

// dryRun installs mxshield as ctl/manual/install.md says it for a trial. The installation names the attacker of before. He is dropped after the
// command that ends the trial, and then all is removed again.
func (m *machine) dryRun(old netip.Addr) {
	m.t.Helper()
	guess := func() {
		lab.Dictionary(m.t.Context(), m.top.Net, old, mx, lab.DictionaryOptions{Domain: "mx1.example.org"})
	}
	guess()
	m.run("sh", "-ec", "mkdir -p /etc/mxshield && echo 'dry_run: true' | tee /etc/mxshield/mxshield.yaml")
	at := time.Now()
	said := m.apt("install", "/root/package.deb")
	for _, want := range []string{"By your old logs, mxshield would have blocked 1 address in 1 minute. This one has had no mail accepted and no successful login in that time.", "mxshield is running. To look on: mxshieldctl status, mxshieldctl list"} {
		if !strings.Contains(said, want) {
			m.t.Errorf("installed after %s: no %q in\n%s", time.Since(at).Round(time.Millisecond), want, said)
		}
	}
	m.eventually("the list names the attacker", func() bool {
		guess()
		return strings.Contains(m.run("mxshieldctl", "list"), old.String())
	})
	if m.timesOut(old, mx) {
		m.t.Error("a dry run drops packets")
	}
	m.run("sh", "-ec", "sed -i /dry_run/d /etc/mxshield/mxshield.yaml && systemctl reload mxshield-agent")
	m.eventually("the attacker is dropped", func() bool { return m.timesOut(old, mx) })
	if said := m.apt("install", "--reinstall", "/root/package.deb"); strings.Contains(said, "mxshield is running") {
		m.t.Errorf("it greets again:\n%s", said)
	}
	m.apt("purge", "mxshield")
}

// TestPackage: a Debian gets the package and is protected. An upgrade lets nothing through. When the package is removed nothing is
// dropped any more, the next installation goes on where that one stopped, and a purge leaves nothing.
func TestPackage(t *testing.T) {
	runFirst(t)
	for _, c := range []struct {
		release string
		kind    lab.Kind
		long    bool
	}{{"Debian 12", lab.KindDebian12, false}, {"Debian 13", lab.KindDebian13, true}} {
		t.Run(c.release, func(t *testing.T) {
			if c.long && os.Getenv("MXSHIELD_TEST_LONG") == "" {
				t.Skip("skipped: one release is enough here; MXSHIELD_TEST_LONG=1 runs both")
			}
			m := bootDebian(t, c.kind, nftFiles(t))
			attacker := netip.MustParseAddr("198.18.1.1")
			m.dryRun(netip.MustParseAddr("198.18.1.9"))
			at := time.Now()
			m.apt("install", "/root/package.deb")
			t.Logf("installed after %s", time.Since(at).Round(time.Millisecond))
			m.attack(attacker)
			t.Logf("the attacker is dropped after %s", time.Since(at).Round(time.Millisecond))
			m.knocking(attacker, func() { m.apt("install", "--reinstall", "/root/package.deb") })
			m.run("systemctl", "reload", "mxshield-agent") // this Debian has no procps, and so no /bin/kill
			m.helpdesk()
			m.blockedSender(attacker)

			m.apt("remove", "mxshield")
			if m.timesOut(attacker, mx) {
				t.Error("the filter is still in the kernel")
			}
			m.run("test", "-e", "/etc/mxshield/mxshield.yaml")
			m.apt("install", "/root/package.deb")
			if !m.timesOut(attacker, mx) {
				t.Error("the next installation does not know the block")
			}
			if state := m.show("UnitFileState"); state != "enabled" {
				t.Errorf("after the next start of the host it is %s", state)
			}

			m.enableFirewallHook()

			m.apt("purge", "mxshield")
			if m.timesOut(attacker, mx) {
				t.Error("the filter is still in the kernel")
			}
			m.run("rm", "-r", "/etc/systemd/system/mxshield-watch@nft.sh.service.d") // the operator's own file
			if tables := m.run("nft", "list", "tables"); tables != "" {
				t.Errorf("purge left nftables tables: %s", tables)
			}
			if left := m.remains(); left != "" {
				t.Errorf("purge left:\n%s", left)
			}
		})
	}
}

// needLong is for stories of packages that do not fit into a `make test`.
func needLong(t *testing.T) {
	t.Helper()
	if os.Getenv("MXSHIELD_TEST_LONG") == "" {
		t.Skip("skipped: MXSHIELD_TEST_LONG=1 runs it")
	}
	if binaries == "" {
		t.Skip("skipped: " + why)
	}
}

// release runs make in a checkout of a release, once, and returns the folder that it fills: OUT in the arguments.
func release(t *testing.T, commit, name string, args ...string) string {
	t.Helper()
	if out, err := exec.Command("git", "cat-file", "-e", commit+"^{commit}").CombinedOutput(); err != nil {
		t.Skipf("skipped: git does not have the release, commit %s: %s", commit, out)
	}
	dir := filepath.Join(lab.CacheDir(), name+"-"+commit)
	if _, err := os.Stat(dir); err != nil {
		const script = `commit=$1 dir=$2
			shift 2
			trap 'rm -rf "$dir.new" "$dir.src"' EXIT
			mkdir -p "$dir.src"
			git -C ../.. archive "$commit" | tar -x -C "$dir.src"
			make -C "$dir.src" "$@"
			mv "$dir.new" "$dir"`
		call := []string{"-ec", script, "sh", commit, dir}
		for _, arg := range args {
			call = append(call, strings.ReplaceAll(arg, "OUT", dir+".new"))
		}
		if out, err := exec.Command("sh", call...).CombinedOutput(); err != nil {
			t.Fatalf("make %s of %s: %v\n%s", args, commit, err, tailOf(out, 2000))
		}
	}
	return dir
}

// filesBelow returns the files of a root that is to be copied, path in there -> here.
func filesBelow(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			files[strings.TrimPrefix(path, dir)] = path
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// TestPackageOverRelease: a host runs 0.1.0 from `make install`, with a config of its own, and is under attack. The package takes over
// without a question, and without letting a packet through.
func TestPackageOverRelease(t *testing.T) {
	needLong(t)
	old := filesBelow(t, release(t, "7ffe728", "installed", "install", "DESTDIR=OUT"))
	m := bootDebian(t, lab.KindDebian12, old)
	const config = "/etc/mxshield/mxshield.yaml"
	m.run("chmod", "644", config, "/usr/local/lib/systemd/system/mxshield-agent.service")
	m.run("sh", "-c", "echo 'allow: [198.18.9.0/24]' >>"+config)
	before := m.run("cat", config)
	m.run("systemctl", "daemon-reload")
	m.run("systemctl", "enable", "--now", "mxshield-agent")
	attacker, other := netip.MustParseAddr("198.18.1.1"), netip.MustParseAddr("198.18.1.2")
	m.attack(attacker)

	m.knocking(attacker, func() {
		said := m.apt("install", "/root/package.deb")
		if !strings.Contains(said, "/usr/local") {
			t.Errorf("it does not say that it removes the old programs:\n%s", said)
		}
		m.attack(other)
	})
	if now := m.run("cat", config); now != before {
		t.Errorf("the config was changed to\n%s", now)
	}
	if left := m.run("find", "/usr/local", "-name", "*mxshield*"); left != "" {
		t.Errorf("left in /usr/local:\n%s", left)
	}
	if path := m.show("FragmentPath"); !strings.HasPrefix(path, "/usr/lib/") && !strings.HasPrefix(path, "/lib/") {
		t.Errorf("systemd uses the unit %s", path)
	}
	if state := m.show("UnitFileState"); state != "enabled" {
		t.Errorf("after the next start of the host it is %s", state)
	}
	if allowed := m.run("mxshieldctl", "allow", "list"); !strings.Contains(allowed, "198.18.9.0/24") {
		t.Errorf("it does not use the config:\n%s", allowed)
	}
	m.apt("purge", "mxshield")
	if left := m.remains(); left != "" {
		t.Errorf("purge left:\n%s", left)
	}
}

// TestPackageOverPackage: a host has the package of 0.2.0, and fail2ban's action was changed there. The upgrade asks nothing, lets
// nothing through, and keeps the change.
func TestPackageOverPackage(t *testing.T) {
	needLong(t)
	dir := release(t, "074afcb", "packages", "packages", "PACKAGES=OUT", "VERSION=0.2.0", "KINDS=deb", "SOURCE_DATE_EPOCH=1", "ARCHES="+runtime.GOARCH)
	m := bootDebian(t, lab.KindDebian12, map[string]string{"/root/old.deb": filepath.Join(dir, "mxshield_0.2.0-1_"+runtime.GOARCH+".deb")})
	const action = "/etc/fail2ban/action.d/mxshield.conf"
	m.apt("install", "/root/old.deb")
	m.run("sed", "-i", "s/timeout 10s/timeout 60s/", action)
	attacker := netip.MustParseAddr("198.18.1.1")
	m.attack(attacker)
	m.knocking(attacker, func() {
		if said := m.apt("install", "/root/package.deb"); !strings.Contains(said, action+": stays") {
			t.Errorf("it says:\n%s", said)
		}
	})
	m.run("grep", "timeout 60s", action)
	m.apt("purge", "mxshield")
	if left := m.remains(); left != "" {
		t.Errorf("purge left:\n%s", left)
	}
}

// TestLintian: Debian's own check finds nothing wrong with the package.
func TestLintian(t *testing.T) {
	if _, err := exec.LookPath("lintian"); err != nil || binaries == "" {
		t.Skip("skipped: lintian is not installed, or ", why)
	}
	schedule(t)
	dir, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	found, _ := filepath.Glob(filepath.Join(dir, "*.deb"))
	if out, err := exec.Command("lintian", append([]string{"--allow-root", "--fail-on", "error,warning"}, found...)...).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// TestUninstall: make uninstall stops the agent and takes the filter out of the kernel before it removes the programs.
func TestUninstall(t *testing.T) {
	needLong(t)
	dir := t.TempDir()
	if out, err := exec.Command("make", "-s", "-C", "../..", "install", "DESTDIR="+dir).CombinedOutput(); err != nil {
		t.Fatalf("make install: %v\n%s", err, out)
	}
	files := filesBelow(t, dir)
	files["/root/common.sh"] = "../package/common.sh"
	m := bootDebian(t, lab.KindDebian12, files)
	m.run("sh", "-c", ". /root/common.sh && make_people") // as the Makefile does
	m.run("systemctl", "daemon-reload")
	m.run("systemctl", "enable", "--now", "mxshield-agent")
	attacker := netip.MustParseAddr("198.18.1.1")
	m.attack(attacker)
	m.run("sh", "-c", ". /root/common.sh && uninstall '' /usr/local") // as the Makefile does
	if m.timesOut(attacker, mx) {
		t.Error("the filter is still in the kernel")
	}
	m.run("sh", "-c", "rm -r /etc/mxshield /var/lib/mxshield*; . /root/common.sh && remove_people") // as it says
	if left := m.remains(); left != "" {
		t.Errorf("left:\n%s", left)
	}
}

// TestRPM: rpm itself runs the scripts of the other package, on a Debian.
func TestRPM(t *testing.T) {
	needLong(t)
	m := bootDebian(t, lab.KindDebian12, nil)
	attacker := netip.MustParseAddr("198.18.1.1")
	m.run("rpm", "-i", "--nodeps", "/root/package.rpm")
	m.attack(attacker)
	m.knocking(attacker, func() { m.run("rpm", "-U", "--nodeps", "--replacepkgs", "/root/package.rpm") })
	if state := m.show("UnitFileState"); state != "enabled" {
		t.Errorf("after the next start of the host it is %s", state)
	}
	m.run("rpm", "-e", "--nodeps", "mxshield")
	if m.timesOut(attacker, mx) {
		t.Error("the filter is still in the kernel")
	}
	m.run("rpm", "-i", "--nodeps", "/root/package.rpm")
	if !m.timesOut(attacker, mx) {
		t.Error("the next installation does not know the block")
	}
	m.run("rpm", "-e", "--nodeps", "mxshield")
	m.run("rm", "-r", "/etc/mxshield", "/var/lib/mxshield", "/var/lib/mxshield-hook") // as the manual says
	m.run("userdel", "mxshield-agent")
	m.run("userdel", "mxshield-web")
	m.run("userdel", "mxshield-sender")
	m.run("userdel", "mxshield-watch")
	m.run("groupdel", "mxshield")
	m.run("groupdel", "mxshield-desk")
	m.run("groupdel", "mxshield-complain")
	if left := m.remains(); left != "" {
		t.Errorf("left:\n%s", left)
	}
}

// TestReleaseIsReproducible: two checkouts of one commit, in folders of other names, give the same bytes.
func TestReleaseIsReproducible(t *testing.T) {
	needLong(t)
	var sums [2]string
	for i, name := range []string{"one", "another"} {
		dir := filepath.Join(t.TempDir(), name)
		const script = `git clone -q ../.. "$1"
			make -s -C "$1" release >/dev/null
			cd "$1/bin/packages" && sha256sum -c --quiet SHA256SUMS && cat SHA256SUMS`
		out, err := exec.Command("sh", "-ec", script, "sh", dir).CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, tailOf(out, 2000))
		}
		sums[i] = string(out)
	}
	if sums[0] != sums[1] || strings.Count(sums[0], "\n") != 7 {
		t.Errorf("one:\n%s\nanother:\n%s", sums[0], sums[1])
	}
}
