package bench

import (
	"encoding/json"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

// everyPlaceholder is a request that uses each placeholder once.
const everyPlaceholder = `{"int": {{int -1 1}}, "float": {{float 2 3}}, "seq": {{seq}}, "pick": "\"{{pick red green}}", "text": "{{text 13}}",
	"uuid": "{{uuid}}", "now": "{{now}}", "key": "{{key}}", "anykey": "{{ anykey }}", "wide": {{int -9223372036854775808 9223372036854775807}}}`

func newDraw() *draw {
	return &draw{random: rand.NewPCG(1, 2), picker: newPicker(3, Uniform), key: 7, seq: 2, step: 10}
}

func TestPlaceholders(t *testing.T) {
	t.Parallel()
	template, err := parseTemplate(everyPlaceholder, `a"\`)
	if err != nil {
		t.Fatal(err)
	}
	const requests = 200
	seen, d := map[string]map[string]bool{}, newDraw()
	for range requests {
		var fields map[string]json.RawMessage
		if request := template.render(nil, d); json.Unmarshal(request, &fields) != nil {
			t.Fatalf("the request is not JSON: %s", request)
		}
		for name, value := range fields {
			if seen[name] == nil {
				seen[name] = map[string]bool{}
			}
			seen[name][string(value)] = true
		}
	}
	for name, want := range map[string]struct {
		pattern  string
		distinct int // 0 if the number of distinct values is not checked
	}{
		"int":    {`-1|0|1`, 3},
		"wide":   {`-?\d{10,19}`, requests},
		"float":  {`2\.\d+`, requests},
		"seq":    {`\d*2`, requests},
		"pick":   {`"\\"(red|green)"`, 2},
		"text":   {`"[a-z0-9]{13}"`, requests},
		"uuid":   {`"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}"`, requests},
		"now":    {`"\d{4}-\d\d-\d\dT[\d:.]+Z"`, 0},
		"key":    {`"a\\"\\\\7"`, 1},
		"anykey": {`"a\\"\\\\[012]"`, 3},
	} {
		if got := len(seen[name]); got == 0 || want.distinct != 0 && got != want.distinct {
			t.Errorf("%s had %d distinct values, want %d", name, got, want.distinct)
		}
		pattern := regexp.MustCompile(`^(` + want.pattern + `)$`)
		for value := range seen[name] {
			if !pattern.MatchString(value) {
				t.Errorf("%s is %s, want %s", name, value, want.pattern)
				break
			}
		}
	}
}

func TestRenderingDoesNotAllocate(t *testing.T) {
	template, err := parseTemplate(everyPlaceholder, "p")
	if err != nil {
		t.Fatal(err)
	}
	buffer, d := make([]byte, 0, 1000), newDraw()
	if n := testing.AllocsPerRun(100, func() { template.render(buffer, d) }); n != 0 {
		t.Errorf("a request takes %v allocations, want 0", n)
	}
}

func TestBadTemplates(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`{"a": {{int 1 2}`:                   "does not end with }}",
		`{{}}`:                               "the name must be int, float,",
		`{{random}}`:                         `placeholder "{{random}}": the name must be`,
		`{{int 2 1}}`:                        "the lower one first",
		`{{int 1}}`:                          "needs two 64-bit integers",
		`{{int 1 9223372036854775808}}`:      "needs two 64-bit integers",
		`{{float 0 NaN}}`:                    "needs two numbers",
		`{{float -Inf 0}}`:                   "needs two numbers",
		`{{pick}}`:                           "needs words",
		`"{{text 0}}"`:                       "length between 1 and 1048576",
		`"{{text 1000000}}{{text 1000000}}"`: "too large: 2000002 bytes, limit 1048576",
		`"{{uuid 4}}"`:                       "takes no arguments",
		`{"a\"": {{key}}}`:                   "must be inside double quotes",
		`{a: 1}`:                             "`{a: 1}` is not JSON",
		`[{{pick 1 2 three}}]`:               "`[three]` is not JSON",
		`{{int 0 9}}5`:                       "`05` is not JSON",
		"\"\xff\"":                           "not UTF-8",
	} {
		if _, err := parseTemplate(text, "p"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func FuzzTemplate(f *testing.F) {
	f.Add(everyPlaceholder)
	f.Fuzz(func(t *testing.T, text string) {
		if template, err := parseTemplate(text, "p"); err == nil && text != "" && len(template.render(nil, newDraw())) == 0 {
			t.Errorf("%q produces an empty request", text)
		}
	})
}

// BenchmarkTemplate measures the cost of one typical request, and of one that has every placeholder.
func BenchmarkTemplate(b *testing.B) {
	for name, text := range map[string]string{"typical": `{"item": "sku-{{int 1 500}}", "count": {{int 1 3}}}`, "every": everyPlaceholder} {
		b.Run(name, func(b *testing.B) {
			template, err := parseTemplate(text, "p")
			if err != nil {
				b.Fatal(err)
			}
			buffer, d := make([]byte, 0, 1000), newDraw()
			b.ReportAllocs()
			for b.Loop() {
				template.render(buffer, d)
			}
		})
	}
}
