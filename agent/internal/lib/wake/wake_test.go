package wake

import (
	"testing"
	"testing/synctest"
)

func TestNotificationsCoalesce(t *testing.T) {
	b := New()
	if len(b) != 0 {
		t.Fatal("a new Signal has a pending notification")
	}
	for range 2 { // a Signal is reusable
		b.Notify()
		b.Notify()
		<-b
		if len(b) != 0 {
			t.Fatal("two calls of Notify left two notifications")
		}
	}
}

func TestNotifyWakesReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New()
		woken := false
		go func() {
			<-b
			woken = true
		}()
		synctest.Wait()
		if woken {
			t.Fatal("the receiver woke before Notify")
		}
		b.Notify()
		synctest.Wait()
		if !woken {
			t.Error("the receiver did not wake")
		}
	})
}

func TestNotifyOnNilSignalDoesNotBlock(t *testing.T) {
	synctest.Test(t, func(*testing.T) { Signal(nil).Notify() })
}
