//go:build linux

package e2e

import (
	"encoding/json"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file tests the agent's own watchdog with a real Docker Engine.

// copyImageInputsScript runs in the repository. It copies the Compose example and the inputs of the Containerfile to
// $0.
const copyImageInputsScript = `CGO_ENABLED=0 go build -buildvcs=false -ldflags=-w -o "$0/bin/" \
	./agent/mxshield-agent ./ctl/mxshieldctl
cp --parents scripts/package/Containerfile LICENSE "$0"
cp scripts/package/compose.yaml "$0"`

// hangMessage is a part of the message that the agent logs before it restarts.
const hangMessage = "the agent hangs"

// TestNoHangLastsInDocker makes the agent in the image hang. It must detect attackers within three minutes of that, and
// its blocks must hold meanwhile.
func TestNoHangLastsInDocker(t *testing.T) {
	const limit = 3 * time.Minute
	attackers := lab.Sources(lab.Attack4, 2)
	r := startImageBesidePostfix(t)
	r.expectDetection(attackers[0])
	firstStart := r.imageStartTime()

	stopProbing := r.probeContinuously(attackers[0], mxAddr)
	hangStart := time.Now()
	config := filepath.Join(r.docker.SharedDir(), "mxshield/config/mxshield.yaml")
	r.hangOnFIFO(config, func() { r.shell("docker kill --signal HUP mxshield") })
	r.eventuallyWithin(limit, "the agent has restarted", func() bool {
		time.Sleep(time.Second)
		return r.imageStartTime().After(firstStart)
	})
	r.expectDetection(attackers[1])
	elapsed := time.Since(hangStart).Round(time.Second)
	attempts, answered := stopProbing()

	t.Logf("a new attacker is dropped %s after the hang; %d of %d SYNs of the first one were answered",
		elapsed, answered, attempts)
	if elapsed > limit {
		t.Errorf("a new attacker is dropped %s after the hang, want at most %s", elapsed, limit)
	}
	if answered > 0 {
		t.Errorf("%d of %d SYNs of a blocked attacker were answered, want none", answered, attempts)
	}
	expectContains(t, "the agent's log", r.shell("docker logs mxshield 2>&1"), hangMessage, "(*configFile).read")
	r.awaitDelivery()

	// The same process has executed the program again. Docker has not restarted the container.
	expectPrefix(t, "Docker's restart count", r.shell("docker inspect --format {{.RestartCount}} mxshield"), "0")
}

// TestNoHangIsSeenInPausedContainer pauses the agent in the image for five minutes, which must not restart it.
func TestNoHangIsSeenInPausedContainer(t *testing.T) {
	attackers := lab.Sources(lab.Attack4, 2)
	r := startImageBesidePostfix(t)
	r.expectDetection(attackers[0])
	firstStart := r.imageStartTime()

	r.shell("docker pause mxshield")
	time.Sleep(5 * time.Minute)
	if !r.connectTimesOut(attackers[0], mxAddr) {
		t.Error("the block has ended during the pause")
	}
	r.shell("docker unpause mxshield")

	r.expectDetection(attackers[1])
	time.Sleep(time.Minute) // two intervals of the watchdog
	if started := r.imageStartTime(); !started.Equal(firstStart) {
		t.Errorf("the agent's start time has changed from %s to %s, want no restart", firstStart, started)
	}
	expectLacks(t, "the agent's log", r.shell("docker logs mxshield 2>&1"), hangMessage)
}

// startImageBesidePostfix builds the image from the Containerfile, and starts the Compose example beside Postfix.
func startImageBesidePostfix(t *testing.T) *dockerRig {
	t.Helper()
	r := newDockerRig(t)
	build := buildCommand("sh", "-ec", copyImageInputsScript, r.docker.SharedDir())
	build.Dir = "../.."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the programs: %v\n%s", err, lastBytes(out, 2000))
	}

	r.runPostfix("bridge", netip.MustParsePrefix("203.0.113.128/25"))
	r.shell("docker build -f scripts/package/Containerfile -t localhost/mxshield .")
	r.shell("docker compose up -d")
	r.awaitImageStatus("Postfix settings in use")
	return r
}

// expectDetection attacks Postfix, and waits until the attacker is dropped.
func (r *dockerRig) expectDetection(attacker netip.Addr) {
	r.t.Helper()
	if r.connectTimesOut(attacker, mxAddr) {
		r.t.Fatalf("%s is dropped before its attack", attacker)
	}
	r.guessRecipients(attacker, guessesForBlock)
	r.eventually(attacker.String()+" is dropped", func() bool { return r.connectTimesOut(attacker, mxAddr) })
}

// imageStartTime returns when the agent in the image has started, or the zero time if it does not respond.
func (r *dockerRig) imageStartTime() time.Time {
	out, _ := r.docker.Run("docker", "exec", "mxshield", "mxshieldctl", "status", "-o", "json")
	var status control.Status
	_ = json.Unmarshal(out, &status)
	return status.Started
}
