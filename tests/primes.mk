# The build that package-hosts.sh spreads. Each recipe computes for about a second, which is enough for
# `scifs spread` to move it. PARTS is their number.
COUNTS := $(addsuffix .count,$(shell seq $(PARTS)))

all: $(COUNTS)

%.count:
	perl -le 'N: for $$n (2..300000) { $$n % $$_ or next N for 2..sqrt $$n; $$found++ } print $$found' > $@

clean:
	rm -f *.count
