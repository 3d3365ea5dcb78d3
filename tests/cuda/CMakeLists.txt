# The CUDA code over a stand-in for the driver (stand_in.h). It lands in a folder of its own, so that
# only a program that is linked with it or has that folder in LD_LIBRARY_PATH loads it.
add_library(cuda_stand_in SHARED EXCLUDE_FROM_ALL stand_in_driver.cc stand_in_kernels.cc thread_block.cc)
set_target_properties(cuda_stand_in PROPERTIES OUTPUT_NAME cuda SOVERSION 1 CXX_VISIBILITY_PRESET hidden
                      VISIBILITY_INLINES_HIDDEN ON LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/stand-in)
target_include_directories(cuda_stand_in PRIVATE ${PROJECT_SOURCE_DIR})
target_link_libraries(cuda_stand_in PRIVATE terrace_warnings)
target_compile_options(cuda_stand_in PRIVATE -ffp-contract=off -fno-strict-aliasing -Wno-unknown-pragmas
                       -fsanitize=alignment -fsanitize-undefined-trap-on-error)
target_compile_definitions(cuda_stand_in INTERFACE TERRACE_STAND_IN_FOLDER="$<TARGET_FILE_DIR:cuda_stand_in>")

set(TERRACE_TEST_KIND system)
terrace_test(cuda_kernels_test OPTIMIZED SOURCES ../../kernels/accelerator_contract.cc
             DEPS cuda_stand_in terrace_e2e terrace::hardware_checks)
terrace_test(cuda_decoder_test OPTIMIZED DEPS cuda_stand_in terrace_e2e terrace::hardware_checks)
terrace_test(cuda_client_test OPTIMIZED DEPS cuda_stand_in terrace_e2e terrace::hardware_checks)
terrace_test(cuda_faults_test DEPS cuda_stand_in terrace_e2e LABELS thorough)
terrace_python_test(doctor_hardware_test LABELS thorough)

if(NOT TERRACE_SANITIZE)
  terrace_binary(decoder_sample SOURCES decoder_sample.cc DEPS terrace::codec)
  add_dependencies(decoder_sample terrace_engine_device)  # which has the PTX
  add_dependencies(extended_tests decoder_sample)
  terrace_python_test(decoder_ptx_test UNSANITIZED LABELS extended)
endif()

if(TERRACE_HAS_CUDA)
  foreach(source paged_copy recompute/layer_kv_on_device)
    set(file ${PROJECT_SOURCE_DIR}/kernels/${source}.cu)
    set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${file})
    file(READ ${file} text)
    string(REGEX REPLACE "([a-z_]+)<<<" "launch_on_fibers(\\1, " text "${text}")
    string(REPLACE ">>>(" ")(" text "${text}")
    get_filename_component(name ${source} NAME)
    file(CONFIGURE OUTPUT ${name}.inc CONTENT "@text@" @ONLY)
  endforeach()
  terrace_test(cuda_runtime_kernels_test ALONE SOURCES thread_block.cc LABELS extended
               DEPS CUDA::toolkit terrace::base terrace::kernels terrace::layer_kv)
  target_include_directories(cuda_runtime_kernels_test SYSTEM PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
endif()
