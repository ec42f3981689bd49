! Uses the Fortran entry points, a common block and libgfortran's I/O in a region. The output must be that of
! a native run.
program fortran
  use omp_lib
  implicit none
  integer, parameter :: n = 1000
  integer, allocatable :: squares(:)
  integer :: i, total, arrivals, offset
  integer(omp_lock_kind) :: lock
  integer(omp_nest_lock_kind) :: nest
  common /state/ offset
  !$omp threadprivate(/state/)

  allocate (squares(n))
  arrivals = 0
  offset = 100
  call omp_init_lock(lock)
  call omp_init_nest_lock(nest)

  !$omp parallel copyin(/state/)
  offset = offset + omp_get_thread_num()
  !$omp do schedule(dynamic, 50)
  do i = 1, n
    squares(i) = i * i
  end do
  !$omp workshare
  total = sum(squares)
  !$omp end workshare
  call omp_set_lock(lock)
  arrivals = arrivals + 1
  call omp_unset_lock(lock)
  call omp_set_nest_lock(nest)
  if (omp_test_nest_lock(nest) /= 2) error stop 'wrong depth of the lock'
  call omp_unset_nest_lock(nest)
  call omp_unset_nest_lock(nest)
  !$omp end parallel

  !$omp parallel do ordered schedule(static, 1)
  do i = 1, 8
    !$omp ordered
    print '(2i5, f8.4, l2)', i, offset, sqrt(real(i)), omp_in_parallel()
    !$omp end ordered
  end do

  if (total /= 333833500) error stop 'wrong sum'
  if (arrivals /= omp_get_max_threads()) error stop 'wrong number of threads'
  print *, total, arrivals
end program
