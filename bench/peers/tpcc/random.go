package tpcc

import "math/rand/v2"

// dice draws the random values of clauses 2.1.6 and 4.3.2.
type dice struct{ *rand.Rand }

// between returns a number from lo to hi, inclusive.
func (r dice) between(lo, hi int) int { return lo + r.IntN(hi-lo+1) }

// percent returns true in n of 100 cases.
func (r dice) percent(n int) bool { return r.IntN(100) < n }

// skew has the constants A and C of the function NURand.
type skew struct{ a, c int }

var (
	customerSkew = skew{1023, 259}
	itemSkew     = skew{8191, 7911}
	// The names that are common must not be the ones that are often sought (clause 2.1.6.1).
	loadedNameSkew = skew{255, 40}
	soughtNameSkew = skew{255, 140}
)

// nonUniform is NURand.
func (r dice) nonUniform(s skew, lo, hi int) int {
	return lo + ((r.between(0, s.a)|r.between(lo, hi))+s.c)%(hi-lo+1)
}

const (
	digits  = "0123456789"
	letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
)

// chars returns n characters of an alphabet.
func (r dice) chars(alphabet string, n int) string {
	b := make([]byte, n)
	for i := range b {
		b[i] = alphabet[r.IntN(len(alphabet))]
	}
	return string(b)
}

// text returns lo to hi letters and digits.
func (r dice) text(lo, hi int) string { return r.chars(letters+digits, r.between(lo, hi)) }

// address returns two streets, a city, a state and a zip code.
func (r dice) address() string {
	return r.text(10, 20) + r.text(10, 20) + r.text(10, 20) + r.chars(letters, 2) + r.chars(digits, 4) + "11111"
}

// lastName returns the name for a number from 0 to 999.
func lastName(n int) string {
	syllables := [...]string{"BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"}
	return syllables[n/100] + syllables[n/10%10] + syllables[n%10]
}
