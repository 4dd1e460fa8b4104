package wake

import (
	"testing"
	"testing/synctest"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestNotificationsCoalesce(t *testing.T) {
	signal := New()
	if len(signal) != 0 {
		t.Fatal("a new Signal has a pending notification")
	}

	for range 2 { // a Signal is reusable
		signal.Notify()
		signal.Notify()
		<-signal
		if len(signal) != 0 {
			t.Fatal("two calls of Notify left two notifications")
		}
	}
}

func TestNotifyWakesReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signal := New()
		woken := false
		go func() {
			<-signal
			woken = true
		}()

		synctest.Wait()
		if woken {
			t.Fatal("the receiver woke before Notify")
		}

		signal.Notify()
		synctest.Wait()
		if !woken {
			t.Error("the receiver did not wake")
		}
	})
}

func TestNotifyOnNilSignalDoesNotBlock(t *testing.T) {
	synctest.Test(t, func(*testing.T) { Signal(nil).Notify() })
}
