package pace

import (
	"context"
	"io"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A scriptedInput receives lines at fixed times.
type scriptedInput struct {
	arrivals []time.Time // arrival times of the unread lines
	watches  int         // number of calls of WaitReadable
}

// A burst is a number of lines that arrive at a steady rate after a pause.
type burst struct {
	pause     time.Duration
	lines     int
	perSecond int
}

// schedule adds a burst after the last line, or after the current time if there is none.
func (in *scriptedInput) schedule(b burst) {
	start := time.Now()
	if len(in.arrivals) > 0 {
		start = in.arrivals[len(in.arrivals)-1]
	}

	gap := time.Second / time.Duration(b.perSecond)
	for i := range b.lines {
		in.arrivals = append(in.arrivals, start.Add(b.pause+time.Duration(i)*gap))
	}
}

func (in *scriptedInput) IsReadable() bool {
	return len(in.arrivals) > 0 && !in.arrivals[0].After(time.Now())
}

func (in *scriptedInput) WaitReadable(time.Time) bool {
	if len(in.arrivals) == 0 {
		return false
	}
	in.watches++
	time.Sleep(time.Until(in.arrivals[0]))
	return true
}

// readAll returns the size of each batch and the delay of each line. capacity is the size of the buffer, in lines.
func (in *scriptedInput) readAll(ctx context.Context, capacity float64) (batches []int, delays []time.Duration) {
	p := New(in)
	for p.Wait(ctx, time.Time{}) {
		n := 0
		for in.IsReadable() {
			delays = append(delays, time.Since(in.arrivals[0]))
			in.arrivals = in.arrivals[1:]
			n++
		}
		batches = append(batches, n)
		p.RecordRead(float64(n) / capacity)
	}
	return batches, delays
}

const unlimitedCapacity = 1e9

func TestPacerDoesNotDelayQuietInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var in scriptedInput
		in.schedule(burst{lines: 500, perSecond: 5})

		_, delays := in.readAll(t.Context(), unlimitedCapacity)

		if got := slices.Max(delays); got != 0 {
			t.Errorf("longest delay of a line = %v, want 0", got)
		}
	})
}

func TestPacerBatchesBusyInput(t *testing.T) {
	for _, rate := range []int{50, 500, 3000} {
		synctest.Test(t, func(t *testing.T) {
			var in scriptedInput
			in.schedule(burst{lines: 60 * rate, perSecond: rate}) // one minute

			batches, delays := in.readAll(t.Context(), unlimitedCapacity)

			// After the initial burst of reads, there is one read per BatchInterval.
			const maxReads = burstReads + int(time.Minute/BatchInterval) + 1
			if len(batches) > maxReads {
				t.Errorf("%d lines per second: %d reads in a minute, want at most %d", rate, len(batches), maxReads)
			}
			if in.watches > 2*burstReads {
				t.Errorf("%d lines per second: %d watches in a minute, want at most %d", rate, in.watches, 2*burstReads)
			}
			if got := slices.Max(delays); got > BatchInterval {
				t.Errorf("%d lines per second: longest delay = %v, want at most %v", rate, got, BatchInterval)
			}
		})
	}
}

func TestPacerDoesNotDelayAttackAfterQuietPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const earlierLines = 5000
		var in scriptedInput
		in.schedule(burst{lines: earlierLines, perSecond: 1000})
		in.schedule(burst{pause: 10 * time.Second, lines: 100, perSecond: 1000})

		_, delays := in.readAll(t.Context(), unlimitedCapacity)

		attack := delays[earlierLines:]
		if attack[0] != 0 {
			t.Errorf("delay of the attack's first line = %v, want 0", attack[0])
		}
		if got := slices.Max(attack); got > burstInterval {
			t.Errorf("longest delay in the attack = %v, want at most %v", got, burstInterval)
		}
	})
}

func TestPacerKeepsSmallBufferFromFilling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 11 // a Unix socket with the kernel's default queue length
		var in scriptedInput
		in.schedule(burst{lines: 30_000, perSecond: 3000})

		batches, _ := in.readAll(t.Context(), capacity)

		if got := slices.Max(batches); got >= capacity {
			t.Errorf("%d lines were queued, want fewer than %d", got, capacity)
		}
	})
}

func TestPacedPipeDeliversDataAndEndsWithContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	pipe, writeEnd, err := NewPipe(ctx)
	must(t, err)
	defer pipe.Close()
	defer writeEnd.Close()

	want := make([]byte, 10*PipeCapacity)
	go writeEnd.Write(want)
	_, err = io.ReadFull(pipe, make([]byte, len(want)))
	must(t, err)

	go cancel()
	if n, err := pipe.Read(make([]byte, 1)); n != 0 || err != io.EOF {
		t.Errorf("Read after cancellation = %d, %v; want 0, EOF", n, err)
	}
}

func TestWatchSeesDataThatArrivedAfterTimeout(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	defer wr.Close()
	w, err := WatchFD(t.Context(), int(rd.Fd()))
	must(t, err)
	defer w.Close()

	if w.WaitReadable(time.Now().Add(5 * time.Millisecond)) {
		t.Fatal("WaitReadable = true for an empty pipe, want false")
	}

	_, err = wr.WriteString("x")
	must(t, err)
	time.Sleep(10 * time.Millisecond) // lets Go's poller consume the notification; the test also passes without that
	if !w.WaitReadable(time.Now().Add(10 * time.Second)) {
		t.Error("WaitReadable = false after a write, want true")
	}
}
