//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// chrootWrapperScript is the format of a script that runs a program of an MTA's package with the test MTA's config. Its
// arguments are the config directory, the root file system, the path of the config in it, and the program.
const chrootWrapperScript = `#!/bin/sh
exec unshare -m sh -c 'mount --bind %s %s%s && exec chroot %[2]s /usr/sbin/%[4]s "$@"' x "$@"
`

// installMTAProgram puts a wrapper on the agent's PATH that runs a program from the MTA's package with the test MTA's
// configuration.
func (r *rig) installMTAProgram(t *testing.T, kind lab.Kind, program, conf, target string) {
	t.Helper()
	root := requireRootFS(t, kind)
	script := fmt.Sprintf(chrootWrapperScript, filepath.Join(r.dir, "mta", conf), root, target, program)
	mustSucceed(t, os.WriteFile(filepath.Join(r.mta.Bin(), program), []byte(script), 0o755))
}

// newEximRig returns a rig with an Exim whose settings the agent can read. Its connection limit is 20.
func newEximRig(t *testing.T, config string) *rig {
	t.Helper()
	d := daemon{name: "exim", kind: lab.KindExim, logPath: eximLog, agentConfig: config}
	r := d.newRig(t)
	r.installMTAProgram(t, lab.KindExim, "exim4", "conf", "/etc/exim4")
	return r
}

// newPostscreenRig returns a rig with a postscreen that has a connection limit of 20 and a greet wait of one second.
func newPostscreenRig(t *testing.T, config string) *rig {
	t.Helper()
	options := lab.Options{Postscreen: true, ProcessLimit: 20, Main: map[string]string{"postscreen_greet_wait": "1s"}}
	return newRig(t, options, config)
}

// serversWithoutBacklog are mail servers that accept every connection immediately and reply 421 when they are at their
// connection limit.
var serversWithoutBacklog = []struct {
	name  string
	start func(t *testing.T, config string) *rig
}{
	{"exim", newEximRig},
	{"postscreen", newPostscreenRig},
}

// TestKnownSenderIsServedAtMTAConnectionLimit checks that a known sender gets a connection while unknown clients try to
// use up the connection limit of Exim or postscreen. Without limits.flood it would get hardly any. With it, the sender
// may still be deferred if unknown clients connect between two polls of the agent.
func TestKnownSenderIsServedAtMTAConnectionLimit(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)

	const connectionLimit = 20
	for _, server := range serversWithoutBacklog {
		t.Run(server.name, func(t *testing.T) {
			r := server.start(t, autoFloodConfig)
			r.startWithKnownSender()

			// Unknown clients try to hold all connections.
			ctx, cancel := context.WithCancel(t.Context())
			var bots sync.WaitGroup
			defer bots.Wait()
			defer cancel()
			for i, a := range lab.Sources(lab.Attack4, 150) {
				to := mxAddr
				if server.name == "exim" && i%2 == 0 { // Exim's connection limit applies to all ports together
					to = submissionAddr
				}
				bots.Go(func() {
					for ctx.Err() == nil {
						idleOnPort(ctx, r.topology.Net, a, to)
					}
				})
			}
			r.eventually("admission control drops unknown clients", func() bool {
				s := r.status()
				return !s.Flood.Since.IsZero() && s.Packets["drop_stranger"] > 0
			})
			r.eventually("unknown clients hold at most 85% of the connections", func() bool {
				s := r.status()
				return s.Flood.Strangers+s.FloodSubmission.Strangers <= connectionLimit*85/100
			})

			// send returns the number of accepted messages, which is 0 or 1.
			send := func() int {
				return r.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts}).Accepted
			}

			// The known sender may still be deferred during the first seconds.
			r.eventually("five messages of the sender in a row are accepted", func() bool {
				accepted := 0
				for range 5 {
					accepted += send()
				}
				return accepted == 5
			})

			// From then on, at least 80% of its messages are accepted.
			accepted := 0
			for range 30 {
				accepted += send()
				time.Sleep(50 * time.Millisecond)
			}
			if accepted < 24 {
				t.Errorf("%d of 30 messages of a known sender were accepted, want at least 24", accepted)
			}

			if got := r.status().Flood.Room; got > connectionLimit {
				t.Errorf("the agent sees room for %d sessions, want at most the limit of %d", got, connectionLimit)
			}
		})
	}
}

// TestFloodDoesNotDisconnectClientInGreetWait checks that an unknown client delivers its mail although a flood starts
// while postscreen makes it wait. The greet wait is longer than the time for which a client may be idle, and the agent
// learns it from a reload.
func TestFloodDoesNotDisconnectClientInGreetWait(t *testing.T) {
	testenv.Require(t, testenv.Slow, testenv.Kernel)
	runAlone(t)

	// On a busy machine, the shorter greet wait can end before the flood is detected.
	for _, greetWait := range []string{"6s", "30s"} {
		tooLate := false
		t.Run(greetWait, func(t *testing.T) { tooLate = checkFloodInGreetWait(t, greetWait) })
		if !tooLate {
			return
		}
	}
	t.Error("the flood was detected after the greet wait, want it detected while the client waits")
}

// checkFloodInGreetWait starts a flood while a client waits, and checks that its message is accepted. It reports
// whether the greet wait ended before the flood was detected.
func checkFloodInGreetWait(t *testing.T, greetWait string) (tooLate bool) {
	r := newPostscreenRig(t, autoFloodConfig)
	r.startWithKnownSender() // the agent reads the greet wait before the known senders

	// Raise the greet wait from one second.
	setting := "postscreen_greet_wait=" + greetWait
	for _, command := range [][]string{{"postconf", "-e", setting}, {"postfix", "reload"}} {
		_, err := r.mta.(*lab.Postfix).Run(command...)
		mustSucceed(t, err)
	}
	mustSucceed(t, r.agent.Process.Signal(syscall.SIGHUP))
	r.eventually("Postfix and the agent have the new greet wait", func() bool {
		return countLines(t, r.mta.LogPath(), "reload -- version") > 0 &&
			countLines(t, r.agentLogPath, "greet_wait="+greetWait) > 0
	})

	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()

	// The client connects.
	sources := lab.Sources(lab.Attack4, 1+40) // the attackers are twice as many as postscreen's limit
	client := sources[0]
	attackers := sources[1:]
	isLogged := func(event string) bool { return countLines(t, r.mta.LogPath(), event+" ["+client.String()+"]") > 0 }
	result := make(chan lab.Result, 1)
	all.Go(func() {
		options := lab.LegitimateOptions{Talk: longTimeouts}
		result <- lab.SendLegitimateMail(ctx, r.topology.Net, client, mxAddr, options).Result
	})
	r.eventually("postscreen has accepted the client", func() bool { return isLogged("CONNECT from") })

	// The flood starts while it waits.
	time.Sleep(50 * time.Millisecond) // makes it the oldest connection, also with a coarse kernel clock
	for _, a := range attackers {
		all.Go(func() { idleOnPort(ctx, r.topology.Net, a, mxAddr) })
	}
	r.eventually("the flood is detected", func() bool { return r.status().Flood.Floods > 0 })

	// postscreen logs PASS NEW at the end of the greet wait.
	tooLate = isLogged("PASS NEW")
	if got := <-result; got.Accepted != 1 {
		t.Errorf("the message was not accepted: %+v", got)
	}
	return tooLate
}

// TestMissingListenerYieldsNoteNotWarning checks the case that nothing listens on a protected port. A note, not a
// warning, must explain that a flood on an MTA in a container would not be detected.
func TestMissingListenerYieldsNoteNotWarning(t *testing.T) {
	r := newRigWithoutMTA(t, autoFloodConfig)
	r.start()

	const words = "no process is listening on a protected port"
	r.eventually("status has the note", func() bool {
		return slices.ContainsFunc(r.status().Notes, func(n string) bool { return strings.HasPrefix(n, words) })
	})

	config := filepath.Join(r.dir, "conf.yaml")
	out, _ := r.host.Command(filepath.Join(binDir, "mxshield-agent"), "check", "--config", config).CombinedOutput()
	expectContains(t, "check", string(out), "note: "+words, "floods are not detected")
	expectLacks(t, "check", string(out), "WARNING: "+words)
}
