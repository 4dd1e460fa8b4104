package block

import "math/rand/v2"

// quickselect rearranges list so that list[n] is the element that sorting would put there. No element before it is
// greater, and none after it is smaller. The expected time is linear.
func quickselect[T any](list []T, n int, compare func(a, b T) int) {
	for low, high := 0, len(list)-1; low < high; {
		pivot := list[low+rand.IntN(high-low+1)]

		// Move the smaller elements before left, and the greater ones after right.
		left, right := low, high
		for left <= right {
			for compare(list[left], pivot) < 0 {
				left++
			}
			for compare(list[right], pivot) > 0 {
				right--
			}
			if left <= right {
				list[left], list[right] = list[right], list[left]
				left++
				right--
			}
		}

		if right < n {
			low = left
		}
		if n < left {
			high = right
		}
	}
}
