package containers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// servePostfix starts a master process on port 25, and returns the path of its main.cf.
func (n *testNamespace) servePostfix() string {
	n.t.Helper()
	dir := n.t.TempDir()
	mainCF := filepath.Join(dir, "main.cf")
	err := errors.Join(
		os.WriteFile(mainCF, []byte("mynetworks = 192.0.2.0/24\n"), 0o600),
		os.WriteFile(filepath.Join(dir, "master.cf"), []byte("smtp inet n - n - - smtpd\n"), 0o600),
	)
	if err != nil {
		n.t.Fatal(err)
	}

	n.serve("master -c "+dir, ":25")
	return mainCF
}

// blockOpen makes every attempt to open a file block until the test ends, by taking a write lease (see fcntl(2)).
func blockOpen(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	testenv.Require(t, testenv.KernelFeature("file leases", err, unix.EINVAL))
}

// If the containers were read one after another, the hung ones would exceed inspectTimeout.
func TestHungStorageAffectsOnlyItsContainer(t *testing.T) {
	const hung = int(inspectTimeout/readTimeout) + 1
	host := newTestHost(t)
	for i := range hung {
		container := host.addContainer("veth", "", fmt.Sprintf("172.17.1.%d/16", i+1))
		blockOpen(t, container.servePostfix())
	}
	host.addContainer("veth", "", "172.17.0.2/16").servePostfix()

	tracker, notes := host.find()
	if tracker.lastReport.TimedOut {
		t.Fatalf("Find timed out with the notes %q, want a complete inspection", notes)
	}
	if len(tracker.tracked) != hung+1 {
		t.Fatalf("Find tracks %d containers with the notes %q, want %d", len(tracker.tracked), notes, hung+1)
	}

	for _, c := range tracker.tracked {
		wantTimeout := c.Addr != netip.MustParseAddr("172.17.0.2")
		if timedOut := c.ReadError == errReadTimeout.Error(); timedOut != wantTimeout {
			t.Errorf("container %s has the error %q; want a timeout: %t", c.Addr, c.ReadError, wantTimeout)
		}
		if (c.Postfix == nil) != wantTimeout {
			t.Errorf("container %s has the settings %v; want none: %t", c.Addr, c.Postfix, wantTimeout)
		}
	}
	if got := tracker.nextDelay(maxInspectDelay); got != calmInspectDelay {
		t.Errorf("the next inspection is in %s, want %s", got, calmInspectDelay)
	}
}

func TestTimeoutCausesNote(t *testing.T) {
	host := newTestHost(t)
	host.addContainer("veth", "", "172.17.0.2/16").servePostfix()
	t.Setenv("PATH", "")

	expired, cancel := context.WithCancel(t.Context())
	cancel()
	tracker := newTracker(defaultOptions())
	defer tracker.Close()

	inspect := func(ctx context.Context) []string {
		host.do(func() error {
			tracker.inspect(ctx)
			return tracker.lastErr
		})
		return tracker.Notes()
	}

	notes := inspect(expired)
	if len(notes) != 1 || !strings.Contains(notes[0], "timed out") {
		t.Errorf("after a timeout, the notes are %q, want only one about the timeout", notes)
	}

	notes = inspect(t.Context())
	if strings.Contains(strings.Join(notes, "\n"), "timed out") {
		t.Errorf("after a complete inspection, the notes are %q, want none about a timeout", notes)
	}
}

func TestPlainHostHasNoNotes(t *testing.T) {
	host := newTestHost(t)
	host.serve("exim4", ":25")
	host.serve("nginx", ":80", ":443")
	newTestNamespace(t).serve("exim4", ":25", ":2525") // a sandbox without a network
	host.addContainer("veth", "", "172.17.0.2/16").serve("nginx", ":80")

	if tracker, notes := host.find(); len(tracker.tracked) > 0 || notes != "" {
		t.Errorf("Find tracks %d containers with the notes %q, want none", len(tracker.tracked), notes)
	}
}

// Of 43 containers, one has no mail port and the last two receive mail from outside, which gives them precedence. The
// limit of 40 (maxContainers) therefore omits the two before those.
func TestTooManyContainers(t *testing.T) {
	var found []*inspectedContainer
	for i := range maxContainers + 3 {
		addr := netip.AddrFrom4([4]byte{172, 17, 0, byte(i + 1)})
		found = append(found, &inspectedContainer{Container: Container{Addr: addr, Ports: []uint16{25}}})
	}
	found[0].Ports = nil
	found[maxContainers+1].Forwarded = map[uint16]uint16{25: 25}
	found[maxContainers+2].published = []publishedPort{{sessions.Listener{Port: 25}, 25}}

	tracker := &Tracker{opts: defaultOptions()}
	tracker.lastReport.Omitted = markReported(found, tracker.opts.Ports)

	const want = "stay open in 172.17.0.40, 172.17.0.41;"
	if notes := strings.Join(tracker.Notes(), "\n"); !strings.Contains(notes, want) {
		t.Errorf("the notes are %q, want %q in them", notes, want)
	}
}

func TestStartDoesNotWaitForSlowInspection(t *testing.T) {
	tracker := newTracker(defaultOptions())
	synctest.Test(t, func(t *testing.T) {
		tracker.inspectAsRoot = func(context.Context, config.Ports) (Report, []*os.File, error) {
			time.Sleep(inspectTimeout)
			return Report{}, nil, os.ErrDeadlineExceeded
		}
		t.Setenv("PATH", "")

		begin := time.Now()
		tracker.start(t.Context())
		if got := time.Since(begin); got != startTimeout {
			t.Errorf("start returned after %s, want %s", got, startTimeout)
		}

		tracker.Close()
		if notes := strings.Join(tracker.Notes(), "\n"); !strings.Contains(notes, "timed out") {
			t.Errorf("after the inspection the notes are %q, want one about the timeout", notes)
		}
	})
}

// If the first inspection ends after the start, Run must call onChange, which here cancels the context.
func TestRunReportsLateResult(t *testing.T) {
	tracker := newTracker(defaultOptions())
	tracker.inspectAsRoot = func(context.Context, config.Ports) (Report, []*os.File, error) {
		return Report{}, nil, nil
	}
	tracker.lateResult = make(chan struct{})
	close(tracker.lateResult)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	tracker.Run(ctx, slog.New(slog.DiscardHandler), cancel)
	if err := ctx.Err(); !errors.Is(err, context.Canceled) {
		t.Errorf("Run ended with %v, want a call of onChange", err)
	}
}

// However often containers change, an hour has a burst of inspections and then one per inspectInterval. A day without
// changes earns no more than the next burst.
func TestRateLimiter(t *testing.T) {
	const want = inspectBurst - 1 + int(time.Hour/inspectInterval) // the last one falls just outside the hour
	var limiter rateLimiter
	now := time.Unix(1e9, 0)

	for _, when := range []string{"at first", "after an idle day"} {
		count := 0
		for end := now.Add(time.Hour); now.Before(end); {
			limiter.take(now)
			count++
			now = limiter.earliest(now.Add(minInspectDelay))
		}
		if count != want {
			t.Errorf("%s, constant changes caused %d inspections in an hour, want %d", when, count, want)
		}

		now = now.Add(24 * time.Hour)
	}
}
