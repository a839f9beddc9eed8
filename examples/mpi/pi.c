/* Computes pi from the area of a quarter circle. Each rank measures its share of the strips. */

#include <math.h>
#include <mpi.h>
#include <stdio.h>

#define STRIPS 100000000

int main(int argc, char **argv) {
    int rank;
    int ranks;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);

    double share = 0;
    for (long strip = rank; strip < STRIPS; strip += ranks) {
        double x = (strip + 0.5) / STRIPS;
        share += sqrt(1 - x * x) / STRIPS;
    }

    double area;
    MPI_Reduce(&share, &area, 1, MPI_DOUBLE, MPI_SUM, 0, MPI_COMM_WORLD);
    if (rank == 0) {
        printf("%d ranks computed pi = %.8f\n", ranks, 4 * area);
    }
    MPI_Finalize();
    return 0;
}
