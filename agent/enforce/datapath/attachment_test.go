package datapath

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/diskio"
	"github.com/mxshield/mxshield/bpf"
)

// The shield stays off even if the off marker cannot be written, until `mxshieldctl on` clears it.
func TestShieldStaysOffWhenMarkerCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		att, shield := attachToEth0(t)

		// The marker cannot be written, because a directory has its name.
		path := filepath.Join(att.opts.StateDir, control.MarkerName)
		if err := os.Mkdir(path, 0o700); err != nil {
			t.Fatal(err)
		}
		if _, markerErr, err := att.SwitchOff("ann", "locked out"); markerErr == nil || err != nil {
			t.Fatalf("SwitchOff = %v, %v, want only an error about the marker", markerErr, err)
		}
		synctest.Wait()
		att.Rescan()
		shield.wantAttached(t, "with an unreadable marker")

		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		att.Rescan()
		shield.wantAttached(t, "without a marker, as on a full disk")

		if _, err := att.ClearOffMarker(); err != nil {
			t.Fatal(err)
		}
		att.Rescan()
		shield.wantAttached(t, "after on", "eth0")
	})
}

// scanDuration is how long fakeShield takes to attach, and scanPause the resulting pause between periodic scans.
const (
	scanDuration = time.Millisecond
	scanPause    = idleFactor * scanDuration
)

// A fakeShield attaches to a list of interfaces in simulated time.
type fakeShield struct {
	interfaces, attached []string
}

func (s *fakeShield) Attach() error {
	time.Sleep(scanDuration)
	s.attached = slices.Clone(s.interfaces)
	return nil
}

func (s *fakeShield) Attachments() (list []bpf.Attachment, err error) {
	for _, name := range s.attached {
		list = append(list, bpf.Attachment{Interface: name})
	}
	return list, nil
}

func (s *fakeShield) Detach() error { return s.DetachFrom(s.interfaces) }

func (s *fakeShield) DetachFrom(names []string) error {
	s.attached = slices.DeleteFunc(s.attached, func(name string) bool { return slices.Contains(names, name) })
	return nil
}

func (s *fakeShield) wantAttached(t *testing.T, when string, want ...string) {
	t.Helper()
	if !slices.Equal(s.attached, want) {
		t.Errorf("%s, the program is attached to %q, want %q", when, s.attached, want)
	}
}

// attachToEth0 returns an Attachment that has just scanned a host whose only interface is eth0.
func attachToEth0(t *testing.T) (*Attachment, *fakeShield) {
	dir := t.TempDir()
	log := slog.New(slog.DiscardHandler)
	att := newAttachment(&Options{
		StateDir: dir,
		Socket:   filepath.Join(dir, "control.sock"),
		Table:    block.New(block.Options{Origin: "mx1"}),
		Warnings: health.NewWarnings(log),
		Log:      log,
	})

	shield := &fakeShield{interfaces: []string{"eth0"}}
	att.shield = shield
	att.Rescan()
	return att, shield
}

func TestInterfacesAreScannedOnlyWhenNeeded(t *testing.T) {
	both := []string{"eth0", "eth1"}
	for name, tt := range map[string]struct {
		isAnnounced bool // the kernel has announced the new interface eth1
		isDetached  bool // another program has detached the shield from eth0
		after       time.Duration
		want        []string
	}{
		"announced":                  {isAnnounced: true, want: both},
		"unannounced, recent scan":   {after: maxScanAge / 2, want: []string{"eth0"}},
		"unannounced, old scan":      {after: maxScanAge, want: both},
		"detached, during the pause": {isDetached: true, after: scanPause / 2},
		"detached, after the pause":  {isDetached: true, after: scanPause, want: both},
	} {
		synctest.Test(t, func(t *testing.T) {
			att, shield := attachToEth0(t)
			shield.interfaces = both
			if tt.isDetached {
				shield.attached = nil
			}

			time.Sleep(tt.after)
			att.Reconcile(tt.isAnnounced)
			shield.wantAttached(t, name, tt.want...)
		})
	}
}

// If the agent does not respond, `mxshieldctl off` and `on` change only the marker file.
func TestShieldFollowsMarkerFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		att, shield := attachToEth0(t)
		var log strings.Builder
		att.opts.Log = slog.New(slog.NewTextHandler(&log, nil))

		if err := control.WriteMarker(att.opts.StateDir, new(control.Marker)); err != nil {
			t.Fatal(err)
		}
		att.Reconcile(false)
		shield.wantAttached(t, "after off")
		att.Rescan()
		shield.wantAttached(t, "after off and a change of interfaces")

		onAt := time.Now()
		if err := control.RemoveMarker(att.opts.StateDir); err != nil {
			t.Fatal(err)
		}
		att.Reconcile(false)
		shield.wantAttached(t, "after on", "eth0")

		// The self-check must not report the sessions that began while the shield was off.
		if got := att.activatedAt.Load(); got.Before(onAt) {
			t.Errorf("the shield counts as active since %v, want %v or later", got, onAt)
		}
		for _, text := range []string{"switched OFF", "switched on"} {
			if got := strings.Count(log.String(), text); got != 1 {
				t.Errorf("the log has %q %d times, want once:\n%s", text, got, &log)
			}
		}
	})
}

func switchOff(t *testing.T, att *Attachment) {
	t.Helper()
	_, markerErr, err := att.SwitchOff("ann", "locked out")
	if err := errors.Join(markerErr, err); err != nil {
		t.Fatalf("SwitchOff: %v", err)
	}
}

func TestSwitchingOnTakesEffectAtOnceEvenIfDiskHangs(t *testing.T) {
	for name, wantErr := range map[string]error{"working disk": nil, "hung disk": diskio.ErrStalled} {
		synctest.Test(t, func(t *testing.T) {
			att, shield := attachToEth0(t)
			switchOff(t, att)
			if wantErr != nil {
				_ = att.markerWrites.Do("other", markerTimeout, func() error { // times out
					time.Sleep(time.Hour)
					return nil
				})
			}

			wasOff, err := att.ClearOffMarker()
			if !wasOff || !errors.Is(err, wantErr) {
				t.Errorf("%s: ClearOffMarker() = %t, %v, want true, %v", name, wasOff, err, wantErr)
			}
			if err := att.Attach(); err != nil {
				t.Errorf("%s: Attach() = %v, want nil", name, err)
			}
			shield.wantAttached(t, name+": after on", "eth0")
			att.Rescan()
			shield.wantAttached(t, name+": after on and a scan", "eth0")

			time.Sleep(2 * time.Hour)
			att.Rescan()
			shield.wantAttached(t, name+": two hours after on", "eth0")
		})
	}
}

func TestShieldStaysOffWhenMarkerCannotBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		att, shield := attachToEth0(t)
		switchOff(t, att)
		att.opts.StateDir = filepath.Join(att.opts.StateDir, control.MarkerName) // not a directory

		if _, err := att.ClearOffMarker(); err == nil {
			t.Error("ClearOffMarker succeeded, want an error")
		}
		att.Rescan()
		shield.wantAttached(t, "after a failed on")
	})
}

// An agent can be killed after it has written the marker, and before it has detached the program.
func TestStartWithMarkerDetachesProgramOfEarlierRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		earlier, shield := attachToEth0(t)
		options := *earlier.opts
		options.OffMarker = new(control.Marker)
		att := newAttachment(&options)
		att.shield = shield

		if err := att.Attach(); err != nil {
			t.Fatal(err)
		}
		shield.wantAttached(t, "after the start")
	})
}
