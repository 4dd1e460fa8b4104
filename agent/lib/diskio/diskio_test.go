package diskio

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestQueueKeepsLatestOperationPerFileWhileDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q Queue
		var done []string
		disk := make(chan struct{})

		// The disk hangs in the first operation. Only its caller waits for the timeout; the others return at once.
		start := time.Now()
		for _, op := range []string{"a write", "a remove", "b write", "a rewrite"} {
			file, _, _ := strings.Cut(op, " ")
			err := q.Do(file, time.Second, func() error {
				<-disk
				done = append(done, op)
				return nil
			})
			if !errors.Is(err, ErrStalled) {
				t.Errorf("Do(%s) = %v, want ErrStalled", op, err)
			}
		}
		if waited := time.Since(start); waited != time.Second {
			t.Errorf("the callers waited %s in total, want 1s", waited)
		}
		if !q.Busy() {
			t.Error("Busy() = false while the disk hangs, want true")
		}

		// The disk recovers. The rewrite of a has replaced its removal in the queue.
		close(disk)
		synctest.Wait()
		if want := []string{"a write", "a rewrite", "b write"}; !slices.Equal(done, want) {
			t.Errorf("ran %q, want %q", done, want)
		}
		if q.Busy() {
			t.Error("Busy() = true after the disk recovered, want false")
		}

		err := q.Do("a", time.Second, func() error { panic("bug") })
		if err == nil || !strings.Contains(err.Error(), "bug") {
			t.Errorf("Do of a function that panics = %v, want an error with the panic's value", err)
		}
	})
}
