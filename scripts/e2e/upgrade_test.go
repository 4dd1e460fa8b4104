//go:build linux

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// The commits of the releases.
const (
	release010 = "7ffe728"
	release020 = "074afcb"
	release030 = "3087e3ec"
)

// errNoRelease: git does not find the commit of a release, for example because the clone is shallow.
var errNoRelease = errors.New("git does not find the commit of a release; in a shallow clone, git fetch --unshallow gets it")

var building sync.Mutex

// released returns the folder with the programs and the sample config of a release. They are built once and kept in the lab's cache.
func released(commit string) (string, error) {
	building.Lock()
	defer building.Unlock()
	id, err := exec.Command("git", "rev-parse", "--short=12", "--verify", commit+"^{commit}").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", errNoRelease, bytes.TrimSpace(id))
	}
	dir := filepath.Join(lab.CacheDir(), "mxshield-"+strings.TrimSpace(string(id)))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(lab.CacheDir(), 0o755); err != nil {
		return "", err
	}
	// The folder gets its name when it is complete.
	unfinished, err := os.MkdirTemp(lab.CacheDir(), ".mxshield-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(unfinished)
	if err := buildReleased(commit, unfinished); err != nil {
		return "", err
	}
	if err := os.Rename(unfinished, dir); err != nil && !errors.Is(err, os.ErrExist) { // another test process was faster
		return "", err
	}
	return dir, nil
}

func buildReleased(commit, dir string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	src := filepath.Join(dir, "src")
	if err := os.Mkdir(src, 0o755); err != nil {
		return err
	}
	top, err := exec.Command("git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		return err
	}
	for _, c := range [][]string{
		{"git", "-C", strings.TrimSpace(string(top)), "archive", "--output", dir + "/src.tar", commit},
		{"tar", "-C", src, "-xf", dir + "/src.tar"},
		{"go", "-C", src, "build", "-buildvcs=false", "-o", dir + "/mxshield-agent", "./agent"},
		{"go", "-C", src, "build", "-buildvcs=false", "-o", dir + "/mxshieldctl", "./ctl"},
		{"find", src, "-name", "mxshield.yaml", "-exec", "cp", "{}", dir, ";"},
		{"rm", "-r", src, dir + "/src.tar"},
	} {
		if out, err := exec.CommandContext(ctx, c[0], c[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("build release %s: %s: %w\n%s", commit, strings.Join(c, " "), err, out)
		}
	}
	return nil
}

func needReleased(t *testing.T, commit string) string {
	t.Helper()
	if binaries == "" {
		t.Skip("skipped: " + why)
	}
	dir, err := released(commit)
	if errors.Is(err, errNoRelease) {
		t.Skip("skipped: ", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestReleased is the story of an upgrade from release 0.1.0: host by host, in a cluster that goes on, and back again.
func TestReleased(t *testing.T) {
	old := needReleased(t, release010)
	c := newCluster(t, 0, 0, 2, "")
	for _, programs := range []string{old, binaries} {
		r := c.add(c.key, "", "")
		r.programs = programs
		r.startPostfix(lab.Options{Hostname: r.host.Name() + ".example.org"})
	}
	c.startAll(c.nodes...)
	c.meet(c.nodes...)
	src := lab.Sources(lab.Attack4, 12)
	c.run("the new host does what the old one says", func() { c.follows(c.nodes[0], c.nodes[1], src[:2]) })
	c.run("the old host does what the new one says", func() { c.follows(c.nodes[1], c.nodes[0], src[2:4]) })
	c.run("old and new programs talk", func() { c.talk(old, src[4:8]) })
	c.run("an upgrade and a way back keep the state", func() { c.swap(src[8:]) })
}

// follows: what a person or the score decides on one host is in force on the other.
func (c *cluster) follows(says, does *rig, src []netip.Addr) {
	t := c.t
	says.must("block", src[0].String())
	c.doors(c.nodes, true, src[0])
	says.must("unblock", src[0].String())
	c.doors(c.nodes, false, src[0])

	lab.Dictionary(t.Context(), c.top.Net, src[1], says.port25(src[1]), lab.DictionaryOptions{Talk: brief, Recipients: 40})
	says.awaitBlock(src[1])
	c.doors(c.nodes, true, src[1])
	if w := does.why(src[1]); w.Decision.By == nil || w.Decision.By.Origin != says.host.Name() {
		t.Errorf("%s did not learn the block: %s", does.host.Name(), w.Words)
	}
	says.must("allow", "add", src[1].String())
	c.doors(c.nodes, false, src[1])
}

// talk: every field that the released ctl prints of the released agent is there, with its type, if one or both of them are new.
func (c *cluster) talk(old string, src []netip.Addr) {
	t := c.t
	want := map[string]map[string]string{} // command -> field -> type
	for i, pair := range []struct {
		agent *rig
		ctl   string
	}{{c.nodes[0], old}, {c.nodes[0], binaries}, {c.nodes[1], old}, {c.nodes[1], binaries}} {
		for _, command := range []string{"block A", "list", "list --all", "why A", "unblock A", "allow add A", "allow list", "allow remove A", "status", "peers"} {
			args := strings.Fields(strings.ReplaceAll(command, "A", src[i].String()))
			out, code := pair.agent.ctlFrom(pair.ctl, append(args, "-o", "json")...)
			var v any
			if err := json.Unmarshal([]byte(out), &v); err != nil || code != 0 {
				t.Errorf("%s: exit %d, %v\n%s", command, code, err, out)
				continue
			}
			have := map[string]string{}
			shape(have, "", v)
			if i == 0 {
				want[command] = have
			}
			for _, field := range slices.Sorted(maps.Keys(want[command])) {
				if have[field] != want[command][field] {
					t.Errorf("%s, agent %s, ctl of %s: %s is %q, in release 0.1.0 %q", command, pair.agent.host.Name(), pair.ctl, field, have[field], want[command][field])
				}
			}
		}
	}
}

// shape notes the type of every field below v. All elements of an array have one shape.
func shape(to map[string]string, at string, v any) {
	to[at] = fmt.Sprintf("%T", v)
	switch v := v.(type) {
	case map[string]any:
		for name, field := range v {
			shape(to, at+"."+name, field)
		}
	case []any:
		for _, element := range v {
			shape(to, at+"[]", element)
		}
	}
}

// swap gives each host the other's programs. Each starts alone, so that it has what it knows from its own state file.
func (c *cluster) swap(src []netip.Addr) {
	t := c.t
	const guesses = 4 // too few for a block
	guesser, friend := src[2], lab.Honest4
	for i, r := range c.nodes {
		r.must("block", src[i].String(), "--reason", "a person's words")
		lab.Dictionary(t.Context(), c.top.Net, guesser, r.port25(guesser), lab.DictionaryOptions{Talk: brief, Recipients: guesses})
		lab.Honest(t.Context(), c.top.Net, friend, r.port25(friend), lab.HonestOptions{Messages: 2})
		r.eventually("both are known", func() bool {
			return counted(r.why(guesser), "unknown_recipient") == guesses && r.accepted(friend) == 2
		})
	}
	c.equal(c.nodes...)
	var before [2][]control.Listed
	for i, r := range c.nodes {
		before[i] = r.listed()
	}
	for _, r := range c.nodes {
		r.stop()
	}
	upgraded, reverted := c.nodes[0], c.nodes[1]
	upgraded.programs, reverted.programs = reverted.programs, upgraded.programs
	for i, r := range c.nodes {
		r.start()
		if after := r.listed(); len(after) == 0 || !slices.Equal(after, before[i]) {
			t.Errorf("%s had\n%+v\nand has, with the other programs,\n%+v", r.host.Name(), before[i], after)
		}
		if !r.drops(src[i]) {
			t.Errorf("%s lets a blocked source in", r.host.Name())
		}
		// A downgrade to 0.1.0 loses the scores.
		if n := r.accepted(friend); r == upgraded && n != 2 {
			t.Errorf("%s knows of %d accepted messages, not 2", r.host.Name(), n)
		}
		if n := counted(r.why(guesser), "unknown_recipient"); r == upgraded && n != guesses {
			t.Errorf("%s counts %d guesses, not %d", r.host.Name(), n, guesses)
		}
		r.stop()
	}
}

// accepted is how many messages of a source are known to have been accepted.
func (r *rig) accepted(a netip.Addr) uint32 {
	r.t.Helper()
	if w := r.why(a); w.Known != nil {
		return w.Known.Accepted
	}
	return 0
}

// listed are all entries of a host, without what a start changes: it numbers the host's own entries anew.
func (r *rig) listed() (all []control.Listed) {
	r.t.Helper()
	for _, kind := range []string{"block", "allow", "clear", "disallow"} {
		var l control.List
		if err := r.client().Get(r.t.Context(), "/v1/list", url.Values{"kind": {kind}, "all": {"1"}, "limit": {"0"}}, &l); err != nil {
			r.t.Fatal(err)
		}
		for _, e := range l.Entries {
			e.Drops, e.Entry.Epoch, e.Entry.Seq = 0, 0, 0
			e.By, e.Used, e.LastUsed = "", 0, time.Time{} // 0.1.0 did not keep them
			if e.Entry.Automatic() {
				e.Entry.Reason = "" // 0.1.0 did not list the score's reasons
			}
			all = append(all, e)
		}
	}
	return all
}

// TestReleasedConfig: the config that release 0.1.0 installed is accepted, as it is and with each of its settings in use.
func TestReleasedConfig(t *testing.T) {
	old := needReleased(t, release010)
	sample, err := os.ReadFile(filepath.Join(old, "mxshield.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	key := filepath.Join(dir, "cluster.key")
	if err := os.WriteFile(key, []byte(newKey(t)), 0o600); err != nil {
		t.Fatal(err)
	}
	inUse := regexp.MustCompile(`(?m)^# ( *- |[a-z_]+: )`).ReplaceAllString(string(sample), "$1")
	inUse = strings.ReplaceAll(inUse, "/etc/mxshield/cluster.key", key)
	if strings.Count(inUse, "\n# ") > 5 {
		t.Fatalf("few settings are in use:\n%s", inUse)
	}
	for name, text := range map[string]string{"installed": string(sample), "in use": inUse} {
		path := filepath.Join(dir, strings.ReplaceAll(name, " ", "-")+".yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		// Only the config is read: nobody is asked or called.
		if out, err := exec.Command(filepath.Join(binaries, "mxshield-agent"), "--config", path, "check", "--config-only").CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s\n%s", name, err, out, text)
		}
	}
}
