//go:build linux

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestMakeInstallSetsConfigPermissions checks that make install restricts the config to root and the mxshield group. An
// upgrade tightens the old default permissions, but preserves the contents and any permissions that the operator chose.
// After make uninstall, only the config remains.
func TestMakeInstallSetsConfigPermissions(t *testing.T) {
	testenv.Require(t, testenv.Kernel, testenv.Program("make"))
	if out, err := exec.Command("make", "-s", "-C", "../..", "build").CombinedOutput(); err != nil {
		t.Fatalf("make build: %v\n%s", err, out)
	}

	const oldConfig = "allow: [192.0.2.1]\n"
	for _, tt := range []struct {
		name                      string
		dirMode, fileMode         os.FileMode // before the installation; 0 if there is no config
		wantDirMode, wantFileMode os.FileMode
		wantNotice                bool // that access was restricted
		wantConfigPrefix          string
	}{
		{
			name:             "new",
			wantDirMode:      0o750,
			wantFileMode:     0o640,
			wantConfigPrefix: "#", // the shipped config begins with a comment
		},
		{
			name:             "over a world-readable config",
			dirMode:          0o755,
			fileMode:         0o644,
			wantDirMode:      0o750,
			wantFileMode:     0o640,
			wantNotice:       true,
			wantConfigPrefix: oldConfig,
		},
		{
			name:             "over custom permissions",
			dirMode:          0o700,
			fileMode:         0o664,
			wantDirMode:      0o700,
			wantFileMode:     0o664,
			wantConfigPrefix: oldConfig,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			root := t.TempDir()
			dir := filepath.Join(root, "etc/mxshield")
			config := filepath.Join(dir, "mxshield.yaml")
			if tt.dirMode != 0 {
				mustSucceed(t, os.MkdirAll(dir, 0o755))
				mustSucceed(t, os.Chmod(dir, tt.dirMode))
				mustSucceed(t, os.WriteFile(config, []byte(oldConfig), 0o600))
				mustSucceed(t, os.Chmod(config, tt.fileMode))
			}

			out := makeWithDestDir(t, "install", root)
			if got := strings.Contains(out, "restricted access to "); got != tt.wantNotice {
				t.Errorf("make install reports restricted access: %t, want %t:\n%s", got, tt.wantNotice, out)
			}
			for path, want := range map[string]os.FileMode{dir: tt.wantDirMode, config: tt.wantFileMode} {
				info, err := os.Stat(path)
				mustSucceed(t, err)
				if got := info.Mode().Perm(); got != want {
					t.Errorf("%s has the mode %v, want %v", path, got, want)
				}
			}
			expectPrefix(t, "the config", readFile(t, config), tt.wantConfigPrefix)

			for _, path := range []string{
				"etc/fail2ban/action.d/mxshield.conf",
				"usr/local/sbin/mxshield-agent",
				"usr/local/bin/mxshieldctl",
				"usr/local/lib/systemd/system/mxshield-agent.service",
				"usr/local/lib/systemd/system/mxshield-postfix-allowlist.timer",
				"usr/local/lib/systemd/system/postfix@.service.d/00-mxshield.conf",
				"usr/local/lib/systemd/system-generators/mxshield-log-limits",
				"usr/local/share/mxshield/mxshield.cil",
				"usr/local/share/mxshield/openapi.yaml",
				"usr/local/share/mxshield/sample.log",
			} {
				if _, err := os.Stat(filepath.Join(root, path)); err != nil {
					t.Errorf("make install did not install %s: %v", path, err)
				}
			}

			makeWithDestDir(t, "uninstall", root)
			left, err := exec.Command("find", root, "-type", "f").Output()
			mustSucceed(t, err)
			if string(left) != config+"\n" {
				t.Errorf("make uninstall left %q, want only %s", left, config)
			}
		})
	}
}

// TestMakeUninstallDisablesActionInUse checks that the action stays while a jail uses it, and that make install enables
// it again.
func TestMakeUninstallDisablesActionInUse(t *testing.T) {
	testenv.Require(t, testenv.Kernel, testenv.Program("make"))
	root := t.TempDir()
	installAction := func() { // the step of make install, which would also have to build the programs
		const script = `. ../package/common.sh && install_action "$0" ../package/fail2ban/mxshield.conf`
		mustSucceed(t, exec.Command("sh", "-ec", script, root).Run())
	}

	installAction()
	jails := filepath.Join(root, "etc/fail2ban/jail.local")
	mustSucceed(t, os.WriteFile(jails, []byte("[sshd]\naction = nftables\n  mxshield\n"), 0o644))

	expectContains(t, "make uninstall", makeWithDestDir(t, "uninstall", root), jails)
	expectContains(t, "the action", readFile(t, root+installedAction), "[Definition]")
	expectContains(t, "the override", readFile(t, root+actionOverride), "actionban =\n")

	installAction()
	if _, err := os.Stat(root + actionOverride); err == nil {
		t.Error("the action is still disabled after the installation")
	}
}

// TestTarballInstallsLikeMake compares the files of the tarball's installer with those of make install. The installer
// runs with a restrictive umask, from a directory whose name has a space.
func TestTarballInstallsLikeMake(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	requirePackaging(t)
	packages, err := buildPackages()
	mustSucceed(t, err)
	fromMake, fromTarball := t.TempDir(), t.TempDir()
	makeWithDestDir(t, "install", fromMake)

	const script = `umask 077
		mkdir "my files"
		tar -x --no-same-permissions --strip-components=1 -C "my files" -f "$1"/*.tar.gz
		DESTDIR=$3 "my files/install.sh"
		diff -r "$2" "$3"
		find "$2" -type f -printf '%m %P\n' | sort >want
		find "$3" -type f -printf '%m %P\n' | sort | diff want -

		DESTDIR=$3 "my files/install.sh" --uninstall
		test "$(find "$3" -type f)" = "$3/etc/mxshield/mxshield.yaml"`
	cmd := exec.Command("sh", "-exc", script, "sh", packages, fromMake, fromTarball)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// makeWithDestDir makes a target with the programs that are already built, and returns the output.
func makeWithDestDir(t *testing.T, target, destDir string) string {
	t.Helper()
	cmd := exec.Command("make", "-s", "-C", "../..", "-o", "build", target, "PREFIX=/usr/local", "DESTDIR="+destDir)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("make %s: %v\n%s", target, err, out)
	}
	return string(out)
}

// TestPackageVersionsSortInCommitOrder checks that dpkg sorts the version of each commit after earlier commits and the
// last release, and before the next release. As text, the two releases would sort in the wrong order.
func TestPackageVersionsSortInCommitOrder(t *testing.T) {
	testenv.Require(t, testenv.Program("dpkg"), testenv.Program("git"))

	// Create a repository that has only version.sh and a changelog.
	const changelog = "# Changelog\n\n## 0.10.0 (unreleased)\n\n## 0.9.0 (2026-12-22)\n"
	dir := t.TempDir()
	subdir := filepath.Join(dir, "scripts/package")
	script := readFile(t, "../package/version.sh")
	mustSucceed(t, os.MkdirAll(subdir, 0o755))
	mustSucceed(t, os.WriteFile(filepath.Join(subdir, "version.sh"), []byte(script), 0o755))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "CHANGELOG.md"), []byte(changelog), 0o644))

	// git runs a command with the given commit date, which may be empty.
	git := func(date string, args ...string) {
		t.Helper()
		options := []string{"-C", dir, "-c", "user.name=test", "-c", "user.email=test@example.org"}
		cmd := exec.Command("git", append(options, args...)...)
		cmd.Env = append(os.Environ(), "GIT_COMMITTER_DATE="+date)
		cmd.Env = append(cmd.Env, "GIT_CONFIG_GLOBAL=/dev/null") // the user may have hooks, or sign commits
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("git %s: %v\n%s", args, err, out)
		}
	}
	version := func() string {
		t.Helper()
		out, err := exec.Command(filepath.Join(subdir, "version.sh")).Output()
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(out))
	}

	// Collect the versions of three commits, the release, and a later commit.
	git("", "init", "-q")
	git("", "add", "-A")
	versions := []string{"0.9.0"}
	for _, date := range []string{"2026-12-23T09:59:00Z", "2026-12-23T10:00:00Z", "2027-01-02T08:00:00Z"} {
		git(date, "commit", "-q", "--allow-empty", "-m", date)
		versions = append(versions, version())
	}
	git("", "tag", "v0.10.0")
	release := version()
	versions = append(versions, release)
	git("2027-01-03T08:00:00Z", "commit", "-q", "--allow-empty", "-m", "after the release")
	versions = append(versions, version(), "0.10.1")

	if release != "0.10.0" {
		t.Errorf("the release has the version %s, want 0.10.0", release)
	}
	for i := 1; i < len(versions); i++ {
		const revision = "-1" // of the Debian package
		earlier, later := versions[i-1]+revision, versions[i]+revision
		compare := exec.Command("dpkg", "--compare-versions", earlier, "lt", later)
		if err := compare.Run(); err != nil {
			t.Errorf("dpkg does not sort %s before %s: %v", earlier, later, err)
		}
	}
}
