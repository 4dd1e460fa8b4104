package wake

import (
	"testing"
	"testing/synctest"
)

func TestRingsCoalesce(t *testing.T) {
	b := New()
	if len(b) != 0 {
		t.Fatal("a new Bell has a pending signal")
	}
	for range 2 { // it can be used again
		b.Ring()
		b.Ring()
		<-b
		if len(b) != 0 {
			t.Fatal("two calls of Ring left two signals")
		}
	}
}

func TestRingWakesReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, woken := New(), false
		go func() { <-b; woken = true }()
		if synctest.Wait(); woken {
			t.Fatal("the receiver woke before Ring")
		}
		b.Ring()
		if synctest.Wait(); !woken {
			t.Error("the receiver did not wake")
		}
	})
}

func TestRingOnNilBellDoesNotBlock(t *testing.T) {
	synctest.Test(t, func(*testing.T) { Bell(nil).Ring() })
}
