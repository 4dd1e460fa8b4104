package daemon

import (
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// An agent that joins five nodes with 200,000 entries each must stay below 500 MB. The test logs the memory per entry
// and the duration of the join. It runs only with MXSHIELD_TEST_LONG=1.
func TestJoiningLargeClusterStaysWithinMemoryLimit(t *testing.T) {
	const origins, each = 5, 200_000
	testenv.Require(t, testenv.Long)
	dir := t.TempDir()

	// The peers are populated before the agent starts, and keep trying to contact it.
	c := agenttest.NewCluster(t, Serve)
	bind := c.Addr(91) + ":7946"
	startTime := time.Now().Add(-2 * time.Hour)
	for i := range origins {
		peer := c.AddReplica(fmt.Sprintf("mx%d", i+2), gossip.Wire{Min: 1, Max: 1}, bind)
		for k := range each {
			n := uint32(i*each + k)
			p := netip.PrefixFrom(netip.AddrFrom4([4]byte{101, byte(n >> 16), byte(n >> 8), byte(n)}), 32)
			e := block.Entry{
				Prefix: p,
				Kind:   block.Block,
				Cause:  block.Dictionary,
				Scope:  block.ScopeMX,
				Until:  startTime.Add(72 * time.Hour),
				Hits:   12,
			}
			if _, err := peer.Table.Apply(e, startTime.Add(time.Duration(k)*5*time.Millisecond)); err != nil {
				t.Fatal(err)
			}
		}
	}

	writeFile(t, filepath.Join(dir, "cluster.key"), agenttest.ClusterKey+"\n")
	writeFile(t, filepath.Join(dir, "mail.log"), "")
	agent := startAgentWithConfig(t, dir, fmt.Sprintf(`logs: [{file: %[1]s/mail.log}]
dry_run: true
big_senders: false
state: %[1]s/state.db
socket: %[1]s/sock
pins: %[1]s/pins
cluster: {name: mx1, bind: %[2]q, key_file: %[1]s/cluster.key}
dns: {resolvers: [%[3]q]}
`, dir, bind, agenttest.EmptyDNS(t)))
	agent.awaitStatus("in the cluster", func(s *control.Status) bool { return s.Cluster != nil && s.Cluster.Addr != "" })
	empty := residentKB(t, agent.cmd.Process.Pid)

	agent.awaitStatus("a peer has connected", func(s *control.Status) bool { return s.Cluster.Alive > 0 })
	joined := time.Now()
	end := time.Now().Add(5 * time.Minute)
	for {
		s, err := agent.status()
		if err == nil && s.Blocks.Blocks == origins*each {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("the agent has %d blocks (error %v), want %d\n%s", s.Blocks.Blocks, err, origins*each, agent.output.b)
		}
		time.Sleep(500 * time.Millisecond) // polling also uses the agent's CPU time
	}
	t.Logf("received all entries %s after the first contact, using %s of CPU time",
		time.Since(joined).Round(100*time.Millisecond), cpuTime(t, agent.cmd.Process.Pid))

	fileSize := int64(-1) // previous size of the state file, polled until it stops growing
	for fileSize != stateSize(t, dir) {
		fileSize = stateSize(t, dir)
		time.Sleep(5 * time.Second)
	}
	full := residentKB(t, agent.cmd.Process.Pid)

	var list control.List
	client := control.NewClient(filepath.Join(dir, "sock"), time.Minute)
	if err := client.Get(t.Context(), "/v1/list", url.Values{"limit": {"1"}}, &list); err != nil {
		t.Fatalf("GET /v1/list: %v", err)
	}
	if list.Total != origins*each {
		t.Errorf("the list has %d entries, want %d", list.Total, origins*each)
	}

	t.Logf("%d MB resident, %d MB before the join; %d bytes per entry; state file %d MB",
		full/1024, empty/1024, (full-empty)*1024/(origins*each), fileSize>>20)
	if full > 500*1024 {
		t.Errorf("resident memory = %d MB, want at most 500", full/1024)
	}
}

func stateSize(t *testing.T, dir string) int64 {
	t.Helper()
	st, err := os.Stat(filepath.Join(dir, "state.db"))
	if err != nil {
		t.Fatal(err)
	}
	return st.Size()
}

// cpuTime returns the user and system CPU time of a process.
func cpuTime(t *testing.T, pid int) time.Duration {
	t.Helper()
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Fatal(err)
	}

	_, rest, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(rest)
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * 10 * time.Millisecond
}

// residentKB returns the resident set size of a process in kB, including its mapped state file.
func residentKB(t *testing.T, pid int) int {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}

	_, rest, _ := strings.Cut(string(status), "VmRSS:")
	n, err := strconv.Atoi(strings.Fields(rest)[0])
	if err != nil {
		t.Fatal(err)
	}
	return n
}
