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
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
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
	for i := range origins {
		peer := c.AddReplica(fmt.Sprintf("mx%d", i+2), agenttest.CurrentWire, bind)
		addRecentBlocks(t, peer.Table, i*each, each)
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
	agent.awaitStatus("in the cluster", func(s *control.Status) bool {
		return s.Cluster != nil && s.Cluster.Addr != ""
	})
	emptyKB := residentKB(t, agent.cmd.Process.Pid)

	// Wait until the agent has all entries.
	agent.awaitStatus("a peer has connected", func(s *control.Status) bool { return s.Cluster.Alive > 0 })
	joined := time.Now()
	end := time.Now().Add(5 * time.Minute)
	for {
		s, err := agent.status()
		if err == nil && s.Blocks.Blocks == origins*each {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("the agent has %d blocks (error %v), want %d\n%s",
				s.Blocks.Blocks, err, origins*each, agent.output.b)
		}
		time.Sleep(500 * time.Millisecond) // polling also uses the agent's CPU time
	}
	t.Logf("received all entries %s after the first contact, using %s of CPU time",
		time.Since(joined).Round(100*time.Millisecond), cpuTime(t, agent.cmd.Process.Pid))

	// Measure its memory once it has written them.
	fileSize := int64(-1) // previous size of the state file, polled until it stops growing
	for fileSize != stateSize(t, dir) {
		fileSize = stateSize(t, dir)
		time.Sleep(5 * time.Second)
	}
	fullKB := residentKB(t, agent.cmd.Process.Pid)

	var list control.List
	client := control.NewClient(filepath.Join(dir, "sock"), time.Minute)
	if err := client.Get(t.Context(), "/v1/list", url.Values{"limit": {"1"}}, &list); err != nil {
		t.Fatalf("GET /v1/list: %v", err)
	}
	if list.Total != origins*each {
		t.Errorf("the list has %d entries, want %d", list.Total, origins*each)
	}

	t.Logf("%d MB resident, %d MB before the join; %d bytes per entry; state file %d MB",
		fullKB/1024, emptyKB/1024, (fullKB-emptyKB)*1024/(origins*each), fileSize>>20)
	if fullKB > 500*1024 {
		t.Errorf("resident memory = %d MB, want at most 500", fullKB/1024)
	}
}

// addRecentBlocks adds count blocks that were made 5 ms apart, starting two hours ago. Their addresses are consecutive,
// from number first within 101.0.0.0/8.
func addRecentBlocks(t *testing.T, table *block.Table, first, count int) {
	t.Helper()
	start := time.Now().Add(-2 * time.Hour)
	for i := range count {
		n := first + i
		addr := netip.AddrFrom4([4]byte{101, byte(n >> 16), byte(n >> 8), byte(n)})
		e := block.Entry{
			Prefix: netip.PrefixFrom(addr, 32),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Until:  start.Add(72 * time.Hour),
			Hits:   12,
		}

		made := start.Add(time.Duration(i) * 5 * time.Millisecond)
		if _, err := table.Apply(e, made); err != nil {
			t.Fatal(err)
		}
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

	// proc_pid_stat(5) has utime and stime as fields 14 and 15, in ticks of 10 ms. Field 3 follows the command name.
	_, fromField3, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(fromField3)
	user, _ := strconv.Atoi(fields[14-3])
	system, _ := strconv.Atoi(fields[15-3])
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
