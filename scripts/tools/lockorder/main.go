// Lockorder reports the deadlocks that the mutexes of a program permit: a lock that is taken while it is held, and
// locks that are taken in different orders. It reads the code, so no test has to have the rare timing.
//
// Usage:
//
//	lockorder [-C DIR] [-nested LOCK] PACKAGE...
//
// It checks the packages, and those of the same module that they import. The exit code is 1 if it finds a deadlock or
// fails.
//
// # Method
//
// Lockorder follows each path through the functions, and records which locks are held whenever one is taken. Goroutines
// can deadlock if each holds the lock that the next one takes. They cannot if two of them would have to hold the same
// outer lock. A read lock counts like any other, because it waits for a writer that is itself waiting.
//
// # Limits
//
// A lock is identified by its field or variable, so the locks of all objects of one type count as one. Conditions are
// not evaluated. The code of libraries is not read: a library function is assumed to call the functions that it
// receives as arguments, and no methods. TryLock, sync.Locker and waits for channels or goroutines are ignored.
//
// # Files
//
//	program.go  loads the packages and resolves their calls
//	locks.go    recognizes and names locks
//	walk.go     follows the held locks through the functions
//	frame.go    one call of a function: its caller, and the functions that it has received
//	cycles.go   finds the deadlocks among the recorded steps
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
)

func main() {
	dir := flag.String("C", "", "look for the packages in `DIR`")
	nested := flag.String("nested", "", "let `LOCK`, such as store.Store.dbMu, be held for two objects at a time")
	flag.Parse()

	if err := run(os.Stdout, *dir, *nested, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// run prints the deadlocks of the packages, and fails if there are any.
func run(out io.Writer, dir, nested string, patterns []string) error {
	loaded, err := loadPackages(dir, patterns)
	if err != nil {
		return err
	}

	steps := findSteps(newProgram(loaded))
	deadlocks := findDeadlocks(steps, nested)
	for _, d := range deadlocks {
		fmt.Fprintln(out, d)
	}
	if len(deadlocks) > 0 {
		return fmt.Errorf("possible deadlocks: %d", len(deadlocks))
	}
	return nil
}
