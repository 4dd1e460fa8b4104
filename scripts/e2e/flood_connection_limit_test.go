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

// installMTAProgram puts a wrapper on the agent's PATH that runs a program from the MTA's package with the test MTA's
// configuration.
func (r *rig) installMTAProgram(t *testing.T, kind lab.Kind, program, conf, target string) {
	t.Helper()
	root := requireRootFS(t, kind)
	const wrapper = `#!/bin/sh
exec unshare -m sh -c 'mount --bind %s %s%s && exec chroot %[2]s /usr/sbin/%s "$@"' x "$@"
`
	script := fmt.Sprintf(wrapper, filepath.Join(r.dir, "mta", conf), root, target, program)
	if err := os.WriteFile(filepath.Join(r.mta.Bin(), program), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
}

// serversWithoutBacklog are mail servers that accept every connection immediately and reply 421 when they are at their
// connection limit.
var serversWithoutBacklog = []struct {
	name  string
	start func(t *testing.T, flood string) *rig
}{
	{"exim", func(t *testing.T, flood string) *rig {
		d := daemon{name: "exim", kind: lab.KindExim, logPath: eximLog, agentConfig: "limits: {flood: " + flood + "}\n"}
		r := d.newRig(t)
		r.installMTAProgram(t, lab.KindExim, "exim4", "conf/exim4", "/etc/exim4")
		return r
	}},
	{"postscreen", func(t *testing.T, flood string) *rig {
		o := lab.Options{Postscreen: true, ProcessLimit: 20, Main: map[string]string{"postscreen_greet_wait": "1s"}}
		return newRig(t, o, "limits: {flood: "+flood+"}\n")
	}},
}

// TestKnownSenderIsServedAtMTAConnectionLimit checks that a known sender gets a connection while unknown clients try to
// use up the connection limit of Exim or postscreen. Without limits.flood it would get hardly any. With it, the sender
// may still be deferred if unknown clients connect between two polls of the agent.
func TestKnownSenderIsServedAtMTAConnectionLimit(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	for _, server := range serversWithoutBacklog {
		t.Run(server.name, func(t *testing.T) {
			r := server.start(t, "auto")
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
			r.eventually("the MTA has free connection slots", func() bool {
				s := r.status()
				return s.Flood.Strangers+s.FloodSubmission.Strangers <= 17
			})

			send := func() int {
				return r.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts}).Accepted
			}
			// The known sender may still be deferred during the first seconds.
			r.eventually("the sender is served", func() bool { return send()+send()+send()+send()+send() == 5 })

			accepted := 0
			for range 30 {
				accepted += send()
				time.Sleep(50 * time.Millisecond)
			}
			if accepted < 24 {
				t.Errorf("%d of 30 messages of a known sender were accepted, want at least 24", accepted)
			}

			if s := r.status().Flood; s.Room > 20 {
				t.Errorf("the agent did not detect the connection limit of 20: %+v", s)
			}
		})
	}
}

// TestFloodDoesNotDisconnectClientInGreetWait checks that an unknown client delivers its mail although a flood starts
// while postscreen makes it wait. The greet wait is longer than the time for which a client may be idle, and the agent
// learns it from a reload.
func TestFloodDoesNotDisconnectClientInGreetWait(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	options := lab.Options{Postscreen: true, ProcessLimit: 20, Main: map[string]string{"postscreen_greet_wait": "1s"}}
	r := newRig(t, options, "limits: {flood: auto}\n")
	r.startWithKnownSender() // the agent reads the greet wait before the known senders

	for _, command := range [][]string{{"postconf", "-e", "postscreen_greet_wait=6s"}, {"postfix", "reload"}} {
		_, err := r.mta.(*lab.Postfix).Run(command...)
		mustSucceed(t, err)
	}
	mustSucceed(t, r.agent.Process.Signal(syscall.SIGHUP))
	r.eventually("Postfix and the agent have the new greet wait", func() bool {
		return countLines(t, r.mta.LogPath(), "reload -- version") > 0 &&
			countLines(t, r.agentLogPath, "greet_wait=6s") > 0
	})

	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()

	// The client connects.
	sources := lab.Sources(lab.Attack4, 41)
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

	tooLate := isLogged("PASS NEW")
	if got := <-result; got.Accepted != 1 {
		t.Errorf("the message was not accepted: %+v", got)
	} else if tooLate {
		t.Skip("skipped: the machine is so busy that the greet wait ended before the flood was detected")
	}
}

// TestMissingListenerYieldsNoteNotWarning checks the case that nothing listens on a protected port. A note, not a
// warning, must explain that a flood on an MTA in a container would not be detected.
func TestMissingListenerYieldsNoteNotWarning(t *testing.T) {
	r := newRigWithoutMTA(t, "limits: {flood: auto}\n")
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
