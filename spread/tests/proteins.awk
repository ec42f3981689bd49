# Prints related protein sequences in FASTA format, as input for MUSCLE and Clustal Omega.
#   awk -v count=12 -v residues=80 -f proteins.awk

# The Park-Miller generator gives the same sequences in every awk, which rand() does not.
function below(limit) {
    state = state * 16807 % 2147483647
    return state % limit
}

function residue() { return substr("ACDEFGHIKLMNPQRSTVWY", below(20) + 1, 1) }

BEGIN {
    state = 1
    for (i = 0; i < residues; i++) ancestor[i] = residue()
    for (number = 0; number < count; number++) {
        sequence = ""
        for (i = 0; i < residues; i++) {
            if (below(100) < 2) sequence = sequence residue()
            if (below(100) >= 2) sequence = sequence (below(100) < 25 ? residue() : ancestor[i])
        }
        printf ">protein%d\n%s\n", number, sequence
    }
}
