package config

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParseClusterSection(t *testing.T) {
	cfg := mustParse(t, `cluster:
  name: mx1
  bind: "0.0.0.0:7946"
  advertise: 192.0.2.25
  peers: [mx2.example.org, "192.0.2.26:7947", "[2001:db8::27]:7946"]
  key_file: /etc/mxshield/cluster.key
  label: mx
`)
	want := &Cluster{
		Name:      "mx1",
		Bind:      "0.0.0.0:7946",
		Advertise: "192.0.2.25",
		Peers:     []string{"mx2.example.org", "192.0.2.26:7947", "[2001:db8::27]:7946"},
		KeyFile:   "/etc/mxshield/cluster.key",
		Label:     "mx",
	}
	if diff := cmp.Diff(want, cfg.Cluster); diff != "" {
		t.Errorf("cluster section mismatch (-want +got):\n%s", diff)
	}
}

func TestClusterSectionDefaults(t *testing.T) {
	host, _ := os.Hostname()
	if got := mustParse(t, "cluster: {bind: 127.0.0.1}").Cluster.Name; got != host {
		t.Errorf("default node name = %q, want the hostname %q", got, host)
	}
	if got := mustParse(t, "cluster:\n").Cluster; got != nil {
		t.Errorf("an empty cluster section gives %+v, want nil", got)
	}
}

func TestParseRejectsInvalidClusterSection(t *testing.T) {
	const keyFile = "key_file: /k"
	for _, tt := range []struct{ src, wantText string }{
		{"cluster: {name: mx1, peers: [mx2]}", "key_file is missing"},
		{"cluster: {bind: 192.0.2.1}", "key_file is missing"},
		{"cluster: {bind: \"[::]:7946\"}", "key_file is missing"},
		{"cluster: {key_file: cluster.key}", "absolute"},
		{"cluster: {name: \"mx 1\", " + keyFile + "}", "invalid node name"},
		{"cluster: {label: \"a/b\", " + keyFile + "}", "invalid cluster label"},
		{"cluster: {bind: eth0, " + keyFile + "}", "listen"},
		{"cluster: {bind: \"0.0.0.0:0\", " + keyFile + "}", "port 0"},
		{"cluster: {advertise: mx1.example.org, " + keyFile + "}", "invalid advertise address"},
		{"cluster: {advertise: 0.0.0.0, " + keyFile + "}", "invalid advertise address"},
		{"cluster: {peers: [\"a b\"], " + keyFile + "}", "invalid peer"},
		{"cluster: {peers: [a, a], " + keyFile + "}", "duplicate peer"},
		{"cluster: {peers: [" + strings.Repeat("a,", maxPeers+1) + "], " + keyFile + "}", "too many"},
		{"cluster: {peer: [a]}", "peer"},
		{"cluster: mx1", ""},
	} {
		const line = 1
		wantErrorAt(t, tt.src, line, tt.wantText)
	}
}

func TestDryRunDoesNotShareBlocksByDefault(t *testing.T) {
	for _, tt := range []struct {
		setting string
		dryRun  bool
		want    bool
	}{
		{"", false, true},
		{"", true, false},
		{"share_blocks: true", true, true},
		{"share_blocks: false", false, false},
	} {
		cluster := "cluster: {bind: '127.0.0.1:7946', " + tt.setting + "}\n"
		onDisk := mustParse(t, fmt.Sprintf("dry_run: %t\n%s", tt.dryRun, cluster))
		running := mustParse(t, fmt.Sprintf("dry_run: %t\n%s", !tt.dryRun, cluster))

		for name, cfg := range map[string]*Config{"a start": onDisk, "a reload": running.Reloaded(onDisk)} {
			if got := cfg.SharesBlocks(); got != tt.want {
				t.Errorf("after %s with %q and dry_run: %t, SharesBlocks = %t, want %t",
					name, tt.setting, tt.dryRun, got, tt.want)
			}
		}
	}
}
