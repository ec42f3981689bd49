# Runs make, whose recipes move between the nodes as whole processes, and compares its files with those of plain make.
source "$(dirname "$0")/common.sh"

if ((round == 0)); then
    head --bytes 1M "$scifs" | split --bytes 256K - part-
    cat > Makefile <<'END'
$(OUT)/sums: $(patsubst %,$(OUT)/%.xz,$(wildcard part-*))
	cd $(OUT) && sha256sum *.xz > sums
$(OUT)/%.xz: %
	xz -1 -T1 < $< > $@
END
    mkdir expected
    make --silent OUT=expected
fi

# On a busy machine nothing gains, so without --distribute the processes might stay on rank 0. With `remote`
# each moves once, and with `random` they keep moving.
modes=(remote random)
rm -rf found
mkdir found
trap 'cat job.log' EXIT
job spread ${#mounts[@]} --threads 1 --distribute "${modes[round % 2]}" --profile -- \
    make --silent -j3 OUT=found 2> job.log
diff --recursive expected found
grep -q '^Whole processes: [1-9][0-9]* left rank 0' job.log
