package rtnl

import (
	"errors"
	"fmt"
	"testing"

	"github.com/vishvananda/netlink"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestRetryDumpRepeatsInterruptedDump(t *testing.T) {
	tries := 0
	got, err := Retry(func() (int, error) {
		tries++
		if tries < 4 {
			return tries, fmt.Errorf("%w: partly", netlink.ErrDumpInterrupted)
		}
		return tries, nil
	})
	if got != 4 || err != nil {
		t.Errorf("Retry with three interruptions = %d, %v; want the result of attempt 4", got, err)
	}

	_, err = Retry(func() (int, error) { return 0, netlink.ErrDumpInterrupted })
	if !errors.Is(err, netlink.ErrDumpInterrupted) {
		t.Errorf("Retry of a dump that is always interrupted: %v, want ErrDumpInterrupted", err)
	}
}
