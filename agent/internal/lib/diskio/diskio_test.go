package diskio

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestQueueKeepsLatestOperationPerFileWhileDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q Queue
		var done []string
		disk := make(chan struct{})
		start := time.Now()
		for _, op := range []string{"a write", "a remove", "b write", "a rewrite"} {
			if err := q.Do(op[:1], time.Second, func() error { <-disk; done = append(done, op); return nil }); !errors.Is(err, ErrStalled) {
				t.Errorf("%s: %v", op, err)
			}
		}
		if waited := time.Since(start); waited != time.Second || !q.Busy() {
			t.Errorf("waited %s in total, busy %t", waited, q.Busy())
		}
		close(disk)
		synctest.Wait()
		if want := []string{"a write", "a rewrite", "b write"}; q.Busy() || !slices.Equal(done, want) {
			t.Errorf("ran %q, want %q", done, want)
		}
		if err := q.Do("a", time.Second, func() error { panic("bug") }); err == nil || !strings.Contains(err.Error(), "bug") {
			t.Errorf("a panic returned %v", err)
		}
	})
}
