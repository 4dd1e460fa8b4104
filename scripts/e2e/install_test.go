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

	for _, c := range []struct {
		name          string
		dir, file     os.FileMode // modes before the installation; 0 if there is no config
		wantDir, want os.FileMode
		narrows       bool
		wantConfig    string
	}{
		{"new", 0, 0, 0o750, 0o640, false, "#"},
		{"over 0.1.0", 0o755, 0o644, 0o750, 0o640, true, "allow: [192.0.2.1]\n"},
		{"over custom permissions", 0o700, 0o664, 0o700, 0o664, false, "allow: [192.0.2.1]\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			dir := filepath.Join(root, "etc/mxshield")
			config := filepath.Join(dir, "mxshield.yaml")
			if c.dir != 0 {
				for _, err := range []error{
					os.MkdirAll(dir, 0o755), os.Chmod(dir, c.dir),
					os.WriteFile(config, []byte("allow: [192.0.2.1]\n"), 0o600), os.Chmod(config, c.file),
				} {
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			run := func(target string) string {
				t.Helper()
				out, err := exec.Command("make", "-s", "-C", "../..", "-o", "build", target, "PREFIX=/usr/local", "DESTDIR="+root).CombinedOutput()
				if err != nil {
					t.Fatalf("make %s: %v\n%s", target, err, out)
				}
				return string(out)
			}
			out := run("install")
			if output := strings.Contains(out, "restricted access to "); output != c.narrows {
				t.Errorf("make install printed:\n%s", out)
			}
			for path, want := range map[string]os.FileMode{dir: c.wantDir, config: c.want} {
				if fi, err := os.Stat(path); err != nil || fi.Mode().Perm() != want {
					t.Errorf("%s: %v, %v; not %v", path, fi.Mode(), err, want)
				}
			}
			if b, err := os.ReadFile(config); err != nil || !strings.HasPrefix(string(b), c.wantConfig) {
				t.Errorf("the config is %.100q, %v", b, err)
			}
			if _, err := os.Stat(filepath.Join(root, "etc/fail2ban/action.d/mxshield.conf")); err != nil {
				t.Error(err)
			}
			for _, path := range []string{"sbin/mxshield-agent", "bin/mxshieldctl", "lib/systemd/system/mxshield-agent.service", "share/mxshield/mxshield.cil"} {
				if _, err := os.Stat(filepath.Join(root, "usr/local", path)); err != nil {
					t.Error(err)
				}
			}
			run("uninstall")
			left, err := exec.Command("find", root, "-type", "f").Output()
			if err != nil || string(left) != config+"\n" {
				t.Errorf("make uninstall left %s, %v", left, err)
			}
		})
	}
}

// TestPackageVersionsSortInCommitOrder checks that dpkg sorts the version of each commit after earlier commits and the
// last release, and before the next release.
func TestPackageVersionsSortInCommitOrder(t *testing.T) {
	testenv.Require(t, testenv.Program("dpkg"), testenv.Program("git"))
	dir := t.TempDir()
	script, err := os.ReadFile("../package/version.sh")
	if err != nil {
		t.Fatal(err)
	}
	subdir := filepath.Join(dir, "scripts/package")
	for _, err := range []error{
		os.MkdirAll(subdir, 0o755),
		os.WriteFile(filepath.Join(subdir, "version.sh"), script, 0o755),
		os.WriteFile(filepath.Join(dir, "CHANGELOG.md"), []byte("# Changelog\n\n## 0.2.0 (unreleased)\n\n## 0.1.0\n"), 0o644),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	git := func(date string, args ...string) {
		t.Helper()
		cmd := exec.Command("git", append([]string{"-C", dir, "-c", "user.name=test", "-c", "user.email=test@example.org"}, args...)...)
		cmd.Env = append(os.Environ(), "GIT_COMMITTER_DATE="+date)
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
	git("", "init", "-q")
	git("", "add", "-A")
	versions := []string{"0.1.0"}
	for _, date := range []string{"2026-12-23T09:59:00Z", "2026-12-23T10:00:00Z", "2027-01-02T08:00:00Z"} {
		git(date, "commit", "-q", "--allow-empty", "-m", date)
		versions = append(versions, version())
	}
	git("", "tag", "v0.2.0")
	versions = append(versions, version())
	git("2027-01-03T08:00:00Z", "commit", "-q", "--allow-empty", "-m", "after the release")
	versions = append(versions, version(), "0.2.1")
	if versions[4] != "0.2.0" {
		t.Errorf("the release is called %s", versions[4])
	}
	for i, v := range versions[1:] {
		if err := exec.Command("dpkg", "--compare-versions", versions[i]+"-1", "lt", v+"-1").Run(); err != nil {
			t.Errorf("%s does not sort below %s", versions[i], v)
		}
	}
}
