! Ways in which Fortran programs keep their results.  The argument is a habit's name.
program habits
  character(40) :: habit, frame
  integer :: step
  call get_command_argument(1, habit)
  do step = 0, 39
    if (step == 5) call await('go')
    if (step == 39) call await('hurry')
    if (step > 5) call execute_command_line('[ -e "$SIGNS/hurry" ] || sleep 0.3')
    if (habit == 'frame_for_each_step') then
      write (frame, '(a, i0)') 'frame', step
      open (7, file=frame, status='new')
    else
      open (7, file='rows', position='append')
    end if
    write (7, *) step, sqrt(real(step))
    close (7)
  end do
contains
  subroutine await(sign)
    character(*) :: sign
    call execute_command_line('until [ -e "$SIGNS/'//sign//'" ]; do sleep 0.5; done')
  end subroutine
end program
