//go:build linux

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// effectiveBurstScript runs the generator with the units in $0/etc, and prints the burst that systemd then loads for
// postfix@-.service, if any.
const effectiveBurstScript = `mount --bind "$0/etc" /etc/systemd/system
	install -D -t "$0/system/postfix@.service.d" ../package/journald/00-mxshield.conf
	install -D -t "$0/generators" ../package/journald/mxshield-log-limits
	printf '[Service]\nExecStart=/bin/true\n' >"$0/system/postfix@.service"
	"$0/generators/mxshield-log-limits" "$0/output"
	SYSTEMD_LOG_LEVEL=debug SYSTEMD_UNIT_PATH="$0/etc:$0/output:$0/system" \
		systemd-analyze verify postfix@-.service 2>&1 | sed -n 's/.*LogRateLimitBurst: //p'`

func TestZeroIsNoOwnLogRateLimit(t *testing.T) {
	testenv.Require(t, testenv.Kernel, testenv.Program("systemd-analyze"))

	const burst, interval = "LogRateLimitBurst=", "LogRateLimitIntervalSec="
	const template, instance = "postfix@.service.d/limit.conf", "postfix@-.service.d/override.conf"
	const packaged, unset = "300000", ""
	type files = map[string]string
	for _, tt := range []struct {
		files files
		want  string
	}{
		{files{template: interval + "0"}, packaged},
		{files{template: " LogRateLimitIntervalSec = 0min 0.0s "}, packaged},
		{files{template: interval}, packaged},
		{files{template: interval + "0 # was 30s"}, packaged},
		{files{template: burst + "0x00\n" + interval + "0sec"}, packaged},
		{files{instance: burst + "0\n" + interval + "0"}, packaged},
		{files{template: interval + "1h", instance: interval + "0"}, packaged},
		{files{template: interval + "0.5s"}, unset},
		{files{template: interval + "infinity"}, unset},
		{files{template: interval + "1h", instance: burst + "0"}, unset},
		{files{template: burst + "0", "postfix@.service.d/00-mxshield.conf": ""}, unset},
		{files{template: burst + "0", "postfix@-.service.d/00-mxshield.conf": ""}, unset},
		{files{template: burst + "0xa\n" + interval + "0"}, "10"},
		{files{template: burst + "0", instance: burst + "7"}, "7"},
		{files{template: interval + "0", "service.d/all.conf": burst + "7"}, "7"},
	} {
		dir := t.TempDir()
		for name, settings := range tt.files {
			path := filepath.Join(dir, "etc", name)
			mustSucceed(t, os.MkdirAll(filepath.Dir(path), 0o755))
			mustSucceed(t, os.WriteFile(path, []byte("[Service]\n"+settings+"\n"), 0o644))
		}

		out, err := exec.Command("unshare", "--mount", "sh", "-ec", effectiveBurstScript, dir).CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != tt.want {
			t.Errorf("with %q: the burst is %q (error %v), want %q", tt.files, got, err, tt.want)
		}
	}
}

// With a lower OOM score for mxshield, the kernel would kill the mail server first.
func TestPackagesDoNotLowerOOMScore(t *testing.T) {
	units, _ := filepath.Glob("../package/systemd/*.service")
	if len(units) == 0 {
		t.Fatal("found no units, want those of the package")
	}

	lowersScore := regexp.MustCompile(`OOMScoreAdjust=-|oom_score_adj: *-|oom_kill_disable`)
	for _, path := range append(units, "../package/compose.yaml") {
		if setting := lowersScore.FindString(readFile(t, path)); setting != "" {
			t.Errorf("%s has %q, want no protection from the OOM killer", path, setting)
		}
	}
}
